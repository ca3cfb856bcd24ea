using System.Numerics.Tensors;
using System.Runtime.InteropServices;
using Google.Protobuf;
using Skein.Training.Models;
using TorchSharp.Modules;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Export.Gradients;

/// <summary>
/// A model and its loss as two ONNX graphs with the inputs <c>parameters</c> (one vector), <c>features</c> and <c>labels</c> (float32).
/// </summary>
/// <param name="Evaluation">Computes the mean loss and the network's output.</param>
/// <param name="Gradient">Computes the mean loss and its gradient.</param>
/// <param name="Parameters">The name and length of each part of the vector.</param>
/// <param name="BytesPerSample">The total size of the gradient graph's values for each sample of a batch.</param>
internal sealed record LossGraphs(byte[] Evaluation, byte[] Gradient, OrderedDictionary<string, int> Parameters, long BytesPerSample)
{
    private const string Vector = "parameters", Features = "features", Labels = "labels", Batch = "batch";

    /// <summary>Derives the graphs, and verifies the gradient against LibTorch's on the example.</summary>
    /// <param name="model">The model, whose gradients are overwritten.</param>
    /// <param name="loss">Maps outputs and labels to the mean loss.</param>
    /// <param name="features">At least four samples, float32.</param>
    /// <param name="labels">One number or class for each.</param>
    /// <exception cref="NotSupportedException">An operator has no gradient rule, or the gradient differs from LibTorch's.</exception>
    /// <exception cref="ExportException">The model or the loss cannot be exported.</exception>
    public static LossGraphs Derive(nn.Module<Tensor, Tensor> model, Func<Tensor, Tensor, Tensor> loss, Tensor features, Tensor labels)
    {
        using var scope = NewDisposeScope();
        (string Name, Parameter Value)[] trained =
        [
            .. model.named_parameters().Where(static one => one.parameter.requires_grad).DistinctBy(static one => AddressOf(one.parameter)),
        ];
        OnnxTensor vector = OnnxFormat.ToRuntime(cat([.. trained.Select(static one => one.Value.detach().flatten())]));
        ModelProto captured = ModelCapture.Run(model, [features, labels], new OnnxExportOptions
        {
            Forward = Forward,
            DynamicAxes = [new(0, 0, Batch), new(1, 0, Batch)],
        }, sweeps: false).Model;

        ModelProto evaluation = WithParameterInput(captured, trained, features.shape[1..], OnnxFormat.TypeOf(labels.dtype));
        var graph = new GraphBuilder("mean_loss", "gradient");
        Value mean = graph.Inline(evaluation, DeclareInputs(graph, vector.Values.Length, features.shape[1..]))[0];
        Value gradient = ReverseMode.Differentiate(evaluation.Graph.Node, ShapeProbe.Run(evaluation, First), mean, Vector);
        graph.Output("mean_loss", mean);
        graph.Output("gradient", gradient, (long)vector.Values.Length);
        ModelProto training = graph.Build();

        byte[] content = OnnxFormat.Serialize(training);
        Verify(content, (int)labels.shape[0], Expected, Slice);
        return new LossGraphs(
            evaluation.ToByteArray(), content, new(trained.Select(static one => KeyValuePair.Create(one.Name, (int)one.Value.numel()))),
            ShapeProbe.Run(training, First).Values.Sum(static value => value.BytesPerSample));

        Tensor[] Forward(Tensor[] inputs)
        {
            Tensor output = model.call(inputs[0]);
            return [loss(output, inputs[1]), output];
        }

        float[] Expected(int pair) => Gradients(model, loss, trained, features.narrow(0, pair, 2), labels.narrow(0, pair, 2));

        Dictionary<string, OnnxTensor> First(int count) => Slice(0, count);

        Dictionary<string, OnnxTensor> Slice(int start, int count) => new()
        {
            [Vector] = vector,
            [Features] = OnnxFormat.ToRuntime(features.narrow(0, start, count)),
            [Labels] = OnnxFormat.ToRuntime(labels.narrow(0, start, count).flatten().to(float32)),
        };
    }

    private static Value[] DeclareInputs(GraphBuilder graph, long length, long[] featureShape) =>
    [
        graph.Input(Vector, DataType.Float, length), graph.Input(Features, DataType.Float, [Batch, .. featureShape.Cast<object>()]),
        graph.Input(Labels, DataType.Float, Batch),
    ];

    /// <summary>Replaces the trainable initializers by slices of one input.</summary>
    private static ModelProto WithParameterInput(
        ModelProto captured, (string Name, Parameter Value)[] trained, long[] featureShape, DataType labelType)
    {
        var graph = new GraphBuilder("loss", "output");
        long[] lengths = [.. trained.Select(static one => one.Value.numel())];
        Value[] inputs = DeclareInputs(graph, lengths.Sum(), featureShape);
        Value[] parts = graph.Op("Split", trained.Length, [inputs[0], graph.Ints(lengths)]);
        foreach ((string name, _) in trained)
        {
            TensorProto? stored = captured.Graph.Initializer.FirstOrDefault(tensor => tensor.Name == name);
            if (stored is not null) captured.Graph.Initializer.Remove(stored);
            captured.Graph.Input.Add(new ValueInfoProto { Name = name });
        }

        long[] labelShape = [.. captured.Graph.Input[1].Type.TensorType.Shape.Dim.Select(static (_, axis) => axis == 0 ? -1L : 1)];
        IEnumerable<Value> parameters = parts.Zip(trained, static (part, one) => part.Reshape(one.Value.shape));
        Value[] outputs = graph.Inline(captured, [inputs[1], inputs[2].Reshape(labelShape).Cast(labelType), .. parameters]);
        graph.Output("loss", outputs[0]);
        graph.Output("output", outputs[1].Reshape(0, -1), Batch, "outputs");
        return graph.Build();
    }

    /// <summary>Returns LibTorch's gradient in training mode, in which a model with dropout or batch statistics differs.</summary>
    private static float[] Gradients(
        nn.Module<Tensor, Tensor> model, Func<Tensor, Tensor, Tensor> loss, (string Name, Parameter Value)[] trained, Tensor features,
        Tensor labels)
    {
        // As in a LibTorch client, a normalization layer that is in evaluation mode stays frozen.
        nn.Module[] frozen =
            [.. ModuleTree.OfType<nn.Module>(model).Where(static one => one is BatchNorm or InstanceNorm && !one.training)];
        model.train();
        foreach (nn.Module module in frozen) module.eval();
        using var gradients = enable_grad();
        model.zero_grad();
        loss(model.call(features), labels).backward();
        Tensor all = cat([.. trained.Select(static one => (one.Value.grad ?? zeros_like(one.Value)).flatten())]);
        return MemoryMarshal.Cast<byte, float>(all.bytes).ToArray();
    }

    // Devices split a batch to limit their memory, so each pair of samples is split too, which also refuses a loss that is not a mean.
    // The median counts, because rounding can put a single activation on the other side of a ReLU or a maximum.
    private static void Verify(byte[] graph, int samples, Func<int, float[]> expected, Func<int, int, Dictionary<string, OnnxTensor>> slice)
    {
        using var runtime = OnnxModel.FromBytes(graph, "the training graph", threads: 1);
        double[] differences = [.. Enumerable.Range(0, samples / 2).Select(pair => DifferenceAt(2 * pair))];
        double difference = differences.Any(double.IsNaN) ? double.NaN : differences.Order().ElementAt(differences.Length / 2);
        if (difference <= OnnxExporter.Tolerance) return;
        throw new NotSupportedException(
            $"its gradient in ONNX Runtime differs from LibTorch's by {difference:G3}, and {OnnxExporter.Tolerance} is allowed. Dropout, "
            + "batch normalization, padding_idx, detach() and a loss that is not a mean over the samples cause this");

        double DifferenceAt(int start)
        {
            (float[] truth, float[] first, float[] second) = (expected(start), GradientAt(start), GradientAt(start + 1));
            TensorPrimitives.AddMultiply(first, second, 0.5f, first);
            TensorPrimitives.Subtract(first, truth, first);
            return Math.Abs(TensorPrimitives.MaxMagnitude(first)) / Math.Max(1, Math.Abs(TensorPrimitives.MaxMagnitude(truth)));
        }

        float[] GradientAt(int sample) => runtime.Run(slice(sample, 1))["gradient"].As<float>();
    }

    private static unsafe nint AddressOf(Tensor tensor)
    {
        fixed (byte* start = tensor.bytes) return (nint)start;
    }
}
