using System.Text.Json;

namespace Skein.Export.Graphs;

/// <summary>
/// Makes a model fail in every runtime when a size is outside its verified range. ONNX has no assertion, so a Gather reads beyond the end
/// of a table; runtimes report the node's name, which states the range.
/// </summary>
internal static class SizeGuard
{
    /// <summary>The metadata key of a JSON object with <c>[minimum, maximum]</c> for each limited size.</summary>
    public const string MetadataKey = "skein.sizes";

    public static string Describe(SizeRange range) =>
        $"the size '{range.Name}' must be {(range.Maximum is null ? $"at least {range.Minimum}" : $"{range.Minimum} to {range.Maximum}")}";

    /// <summary>Returns the model behind a check of its input sizes, or the model itself if they need none.</summary>
    public static ModelProto Apply(ModelProto model, IEnumerable<SizeRange> ranges)
    {
        // ONNX Runtime's recurrent kernels abort the process on an empty batch.
        bool isRecurrent = model.Graph.Node.Any(static node => node.OpType is "LSTM" or "GRU" or "RNN");
        SizeRange[] limited = [.. ranges.Where(range => isRecurrent || range is not { Minimum: 1, Maximum: null })];
        if (limited.Length == 0) return model;

        var graph = new GraphBuilder(model.Graph.Input.Concat(model.Graph.Output).Select(static value => value.Name));
        Value[] inputs =
            [.. model.Graph.Input.Select(input => graph.Input(input.Name, (DataType)input.Type.TensorType.ElemType, ShapeOf(input)))];
        Value[] guarded = [.. inputs];
        foreach (SizeRange range in limited)
        {
            (int Input, int Axis)[] members =
            [
                .. model.Graph.Input.Select((input, index) => (Input: index, Axis: ShapeOf(input).IndexOf(range.Name)))
                    .Where(static member => member.Axis >= 0),
            ];
            Value isOutside = members.Select(member => inputs[member.Input].Size(member.Axis))
                .Select(size => range.Maximum is { } maximum ? size < range.Minimum | size > maximum : size < range.Minimum)
                .Aggregate(static (any, next) => any | next).Cast(DataType.Int64);
            graph.Scope = $"{Describe(range)}, the range that the export verified";
            Value one = graph.Ints(1).Gather(isOutside, 0);
            graph.Scope = "";
            foreach ((int input, _) in members) guarded[input] = Times(guarded[input], one);
        }

        foreach ((ValueInfoProto output, Value result) in model.Graph.Output.Zip(graph.Inline(model, guarded)))
        {
            graph.Output(output.Name, result, ShapeOf(output));
        }

        string sizes = JsonSerializer.Serialize(
            limited.ToDictionary(static range => range.Name, static range => new[] { range.Minimum, range.Maximum }));
        return graph.Build([KeyValuePair.Create(MetadataKey, sizes)]);
    }

    private static List<object> ShapeOf(ValueInfoProto value) =>
        [.. value.Type.TensorType.Shape.Dim.Select(static size => size.DimParam.Length > 0 ? (object)size.DimParam : size.DimValue)];

    // Multiplying by 1 orders the check before the model, and keeps the shapes that runtimes infer.
    private static Value Times(Value x, Value one) => x.Type is DataType.Float or DataType.Double or DataType.Int64 or DataType.Int32
        ? x * one.Cast(x.Type)
        : (x.Cast(DataType.Int32) * one.Cast(DataType.Int32)).Cast(x.Type);
}
