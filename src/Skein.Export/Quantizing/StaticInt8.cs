using Skein.Training;

namespace Skein.Export.Quantizing;

/// <summary>
/// Rewrites a float graph in the QDQ format (Jacob et al. 2018). A runtime fuses an operator into an integer kernel when all its inputs
/// come from DequantizeLinear and its output goes to QuantizeLinear, so the pairs surround whole runs of convolutions, sums and pooling.
/// </summary>
internal sealed class StaticInt8(ModelProto model, Calibration calibration)
{
    // A bias is an int32 in units of the input's scale times the weight's, and shares its range with the sum of the products.
    private const double LargestBias = 1 << 30;

    private readonly GraphRewrite rewrite = new(model.Graph);
    private readonly HashSet<NodeProto> integerNodes = new(ReferenceEqualityComparer.Instance);

    // Each quantized tensor, and the tensor whose scale it shares.
    private readonly Dictionary<string, string> sources = [];

    // The tensors that exist only as integers. The others are rounded for integer nodes, while float nodes read the exact values.
    private readonly HashSet<string> integerResults = [];

    // A range that starts at 0 clips as ReLU does, so the node is dropped: from its input to its output.
    private readonly Dictionary<string, string> fusedRelus = [];
    private readonly Dictionary<string, (string Scale, string ZeroPoint, float Step)> grids = [];
    private readonly Dictionary<string, string> rounded = [];

    private GraphIndex Index => rewrite.Index;

    /// <inheritdoc cref="RangeCalibration.Measure" path="/exception"/>
    public void Apply()
    {
        foreach (NodeProto node in model.Graph.Node) MoveReluBeforePooling(node);
        foreach (NodeProto node in model.Graph.Node) Plan(node);
        Dictionary<string, ActivationRange> learned = LearnedRanges(calibration.Learned);
        string[] unknown = [.. sources.Values.Distinct().Except(learned.Keys)];
        foreach ((string source, ActivationRange range) in learned.Concat(RangeCalibration.Measure(model, unknown, calibration.Batches)))
        {
            using var scope = NewDisposeScope();
            float width = range.Maximum - range.Minimum, step = width > 1e-12 ? width / 255 : 1;
            Tensor zero = tensor(MathF.Round(-range.Minimum / step)).to(uint8);
            grids[source] = (rewrite.Constant($"{source}_scale", tensor(step)), rewrite.Constant($"{source}_zero", zero), step);
        }

        var weights = new IntegerWeights(rewrite);
        foreach (NodeProto node in model.Graph.Node)
        {
            if ((node.OpType == "Relu" && fusedRelus.ContainsKey(node.Input[0])) || weights.TryLookUp(node)) continue;
            NodeProto copy = node.Clone();
            for (int i = 0; i < copy.Input.Count; i++)
            {
                string name = copy.Input[i];
                if (integerResults.Contains(name) || (integerNodes.Contains(node) && sources.ContainsKey(name)))
                {
                    copy.Input[i] = Round(name);
                }
            }

            if (AsIntegerLayer(node) is { } layer) RoundWeights(layer, copy, weights);
            copy.Output[0] = fusedRelus.GetValueOrDefault(copy.Output[0], copy.Output[0]);
            rewrite.Keep(copy);
        }

        rewrite.Finish();
    }

    // The two commute, and directly after a convolution the ReLU is free and doubles the precision of its result.
    private void MoveReluBeforePooling(NodeProto node)
    {
        if (node is not { OpType: "MaxPool", Output.Count: 1 } || ReluAfter(node) is not { } relu) return;
        (node.OpType, relu.OpType) = (relu.OpType, node.OpType);
        relu.Attribute.AddRange(node.Attribute);
        node.Attribute.Clear();
    }

    private void Plan(NodeProto node)
    {
        if (AsIntegerLayer(node) is { } layer)
        {
            integerNodes.Add(node);
            sources.TryAdd(node.Input[0], node.Input[0]);
            // Integer matrix products can return floats, which keeps logits and residual streams exact.
            string result = ReluAfter(node)?.Output[0] ?? node.Output[0];
            if (layer.IsConvolution || Index.ConsumersOf(result).All(next => AsIntegerLayer(next) is not null)) PlanResult(node);
        }
        else if (OnlyMovesValues(node))
        {
            if (!integerResults.Contains(node.Input[0])) return;
            sources[node.Output[0]] = sources[node.Input[0]];
            integerResults.Add(node.Output[0]);
        }
        else if (node.OpType is "Add" or "Concat" or "GlobalAveragePool" or "AveragePool"
            && node.Input.All(sources.ContainsKey) && node.Input.Any(integerResults.Contains))
        {
            integerNodes.Add(node);
            PlanResult(node);
        }
    }

    private static bool OnlyMovesValues(NodeProto node) => node.OpType == "Resize"
        ? GraphIndex.Attribute(node, "mode")?.S.ToStringUtf8() == "nearest"
        : node is { OpType: "MaxPool" or "Flatten" or "Reshape" or "Transpose", Output.Count: 1 };

    private WeightedLayer? AsIntegerLayer(NodeProto node) =>
        Index.AsLayer(node) is { } layer && !calibration.FloatModules.Contains(GraphIndex.ModuleOf(node)) ? layer : null;

    private NodeProto? ReluAfter(NodeProto node) => Index.OnlyConsumerOf(node.Output[0]) is { OpType: "Relu" } relu ? relu : null;

    private void PlanResult(NodeProto node)
    {
        string result = node.Output[0];
        if (ReluAfter(node) is { } relu) result = fusedRelus[node.Output[0]] = relu.Output[0];
        sources[result] = result;
        integerResults.Add(result);
    }

    private Dictionary<string, ActivationRange> LearnedRanges(IReadOnlyDictionary<string, ActivationRange>? byModule)
    {
        Dictionary<string, ActivationRange> ranges = [];
        foreach (NodeProto node in model.Graph.Node.Where(node => AsIntegerLayer(node) is not null))
        {
            if (byModule is null || !byModule.TryGetValue(GraphIndex.ModuleOf(node), out ActivationRange range)) continue;
            if (range is not { Minimum: <= 0, Maximum: >= 0 } || !float.IsFinite(range.Maximum - range.Minimum))
            {
                throw new InvalidDataException($"the activation range of '{GraphIndex.ModuleOf(node)}' must be finite and include 0");
            }

            string source = sources[node.Input[0]];
            ActivationRange other = ranges.GetValueOrDefault(source);
            float lowest = fusedRelus.ContainsValue(source) ? 0 : Math.Min(range.Minimum, other.Minimum);
            ranges[source] = new(lowest, Math.Max(range.Maximum, other.Maximum));
        }

        return ranges;
    }

    private string Round(string name)
    {
        if (rounded.TryGetValue(name, out string? known)) return known;
        (string scale, string zero, _) = grids[sources[name]];
        return rounded[name] = rewrite.Add("DequantizeLinear", [rewrite.Add("QuantizeLinear", [name, scale, zero]), scale, zero]);
    }

    private void RoundWeights(WeightedLayer layer, NodeProto copy, IntegerWeights weights)
    {
        using var scope = NewDisposeScope();
        float step = grids[sources[layer.Node.Input[0]]].Step;
        Tensor? bias = layer.Bias is null ? null : GraphIndex.ToTensor(layer.Bias);
        IntegerWeight weight = weights.Of(layer.Weight, layer.OutputAxis, bias?.abs().div(step * LargestBias));
        (string values, int axis) = layer.Transpose is null
            ? (weight.Values, layer.OutputAxis)
            : (rewrite.Add("Transpose", [weight.Values]), 1 - layer.OutputAxis);
        copy.Input[1] = rewrite.Add("DequantizeLinear", [values, weight.Scales, weight.ZeroPoints], ("axis", axis));
        if (bias is null) return;
        Tensor scales = tensor(weight.Steps) * step;
        string name = layer.Bias!.Name, levels = rewrite.Constant($"{name}_int32", (bias / scales).round().to(int32));
        copy.Input[2] = rewrite.Add("DequantizeLinear", [levels, rewrite.Constant($"{name}_scale", scales)], ("axis", 0));
    }
}
