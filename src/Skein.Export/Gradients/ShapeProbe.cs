using Google.Protobuf;

namespace Skein.Export.Gradients;

/// <summary>The type and size of a value in a graph.</summary>
/// <param name="IsFloat">Whether its elements are float32.</param>
/// <param name="Shape">Its sizes; -1 where they depend on the batch.</param>
/// <param name="BytesPerSample">The memory that each sample of a batch adds to it.</param>
internal sealed record ProbedValue(bool IsFloat, long[] Shape, long BytesPerSample);

/// <summary>Finds the shape of every value in a graph by running it at two batch sizes, which needs no rule for each operator.</summary>
internal static class ShapeProbe
{
    /// <param name="model">The model, which is not changed.</param>
    /// <param name="inputsOf">Returns valid inputs for a batch size.</param>
    public static Dictionary<string, ProbedValue> Run(ModelProto model, Func<int, Dictionary<string, OnnxTensor>> inputsOf)
    {
        ModelProto exposed = model.Clone();
        exposed.Graph.Output.Clear();
        exposed.Graph.Output.Add(model.Graph.Node.SelectMany(static node => node.Output).Where(static name => name.Length > 0)
            .Select(static name => new ValueInfoProto { Name = name }));
        using var session = OnnxModel.FromBytes(exposed.ToByteArray(), "the training graph", threads: 1);
        Dictionary<string, OnnxTensor> small = ValuesOf(2), large = ValuesOf(3);
        Dictionary<string, ProbedValue> values = small.ToDictionary(static one => one.Key, one => Compare(one.Value, large[one.Key]));
        foreach (TensorProto tensor in model.Graph.Initializer)
        {
            values[tensor.Name] = new ProbedValue(tensor.DataType == (int)DataType.Float, [.. tensor.Dims], 0);
        }

        return values;

        Dictionary<string, OnnxTensor> ValuesOf(int batch)
        {
            Dictionary<string, OnnxTensor> inputs = inputsOf(batch);
            return inputs.Concat(session.Run(inputs)).ToDictionary();
        }
    }

    private static ProbedValue Compare(OnnxTensor small, OnnxTensor large) => new(
        small.ElementType == typeof(float),
        [.. small.Shape.Zip(large.Shape, static (first, second) => first == second ? first : -1)],
        (large.Values.LongLength - small.Values.LongLength) * (small.ElementType == typeof(long) ? sizeof(long) : sizeof(float)));
}
