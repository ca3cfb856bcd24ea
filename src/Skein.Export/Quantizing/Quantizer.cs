using Skein.Training;

namespace Skein.Export.Quantizing;

/// <summary>The settings of static int8, and the sources of its activation ranges.</summary>
/// <param name="Batches">Values for the network's inputs, in their order.</param>
/// <param name="Learned">Input ranges by module path, which take precedence; null for none.</param>
internal sealed record Calibration(IEnumerable<OnnxTensor[]> Batches, IReadOnlyDictionary<string, ActivationRange>? Learned)
{
    /// <summary>The paths of the modules that stay float32.</summary>
    public IReadOnlyList<string> FloatModules { get; init; } = [];
}

/// <summary>Converts a verified float32 network to a smaller number format.</summary>
internal static class Quantizer
{
    private const double LargestHalf = 65504, SmallestNormalHalf = 6.1e-5;

    /// <summary>Returns a quantized copy, and adds to <paramref name="notices"/> what stayed float32.</summary>
    /// <exception cref="InvalidDataException">Static int8 has no calibration rows, or they give NaN or infinite activations.</exception>
    public static ModelProto Apply(ModelProto network, Quantization kind, Calibration calibration, ICollection<string> notices)
    {
        if (kind == Quantization.None) return network;
        ModelProto model = network.Clone();
        switch (kind)
        {
            case Quantization.Float16:
                StoreHalves(model.Graph, notices);
                break;
            case Quantization.Int8:
                BatchNormFolding.Apply(model.Graph);
                new StaticInt8(model, calibration).Apply();
                break;
            case Quantization.DynamicInt8:
                MultiplyIntegers(model.Graph);
                break;
            default:
                throw new ArgumentOutOfRangeException(nameof(kind), kind, "unknown quantization");
        }

        (long before, long left) = (FloatBytes(network), FloatBytes(model));
        if (left > before / 4) notices.Add($"{100 * left / before}% of the network's values stay float32, which limits the saving");
        return model;

        static long FloatBytes(ModelProto of) =>
            of.Graph.Initializer.Where(static one => one.DataType == (int)DataType.Float).Sum(static one => (long)one.RawData.Length);
    }

    // Runtimes convert the weights once, when they load the file. Vectors, and constants that are not parameters, stay exact.
    private static void StoreHalves(GraphProto graph, ICollection<string> notices)
    {
        var rewrite = new GraphRewrite(graph);
        foreach (TensorProto weight in graph.Initializer.Where(static one => one.Dims.Count >= 2 && one.Name[0] != '/').ToArray())
        {
            if (rewrite.Index.Floats(weight.Name) is null) continue;
            using var scope = NewDisposeScope();
            Tensor values = GraphIndex.ToTensor(weight);
            float largest = values.abs().max().item<float>();
            if (largest > LargestHalf || (largest > 0 && largest < SmallestNormalHalf))
            {
                notices.Add($"'{weight.Name}' stays float32, because its largest magnitude {largest:G3} is outside the range of float16");
                continue;
            }

            graph.Initializer.Remove(weight);
            rewrite.AddAs(weight.Name, "Cast", [rewrite.Constant($"{weight.Name}_fp16", values.to(float16))], ("to", (long)DataType.Float));
        }

        foreach (NodeProto node in graph.Node) rewrite.Keep(node);
        rewrite.Finish();
    }

    // ONNX Runtime fuses this pattern into one kernel, DynamicQuantizeMatMul.
    private static void MultiplyIntegers(GraphProto graph)
    {
        var rewrite = new GraphRewrite(graph);
        var weights = new IntegerWeights(rewrite);
        Dictionary<string, string[]> inputs = [];
        foreach (NodeProto node in graph.Node)
        {
            if (weights.TryLookUp(node)) continue;
            if (rewrite.Index.AsLayer(node) is not { IsConvolution: false } layer)
            {
                rewrite.Keep(node);
                continue;
            }

            if (!inputs.TryGetValue(node.Input[0], out string[]? input))
            {
                inputs[node.Input[0]] = input = rewrite.Add("DynamicQuantizeLinear", 3, [node.Input[0]]);     // values, scale, zero point
            }

            IntegerWeight weight = weights.Of(layer.Weight, layer.OutputAxis);
            string matrix = layer.OutputAxis == 1 ? weight.Values : rewrite.Add("Transpose", [weight.Values]);
            string sums = rewrite.Add("MatMulInteger", [input[0], matrix, input[2], weight.ZeroPoints]);
            string[] factors = [rewrite.Add("Cast", [sums], ("to", (long)DataType.Float)), rewrite.Add("Mul", [input[1], weight.Scales])];
            if (layer.Bias is null) rewrite.AddAs(node.Output[0], "Mul", factors);
            else rewrite.AddAs(node.Output[0], "Add", [rewrite.Add("Mul", factors), layer.Bias.Name]);
        }

        rewrite.Finish();
    }
}
