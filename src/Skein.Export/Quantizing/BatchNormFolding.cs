namespace Skein.Export.Quantizing;

/// <summary>Merges each batch normalization into the layer before it, which an integer kernel then computes in one step.</summary>
internal static class BatchNormFolding
{
    public static void Apply(GraphProto graph)
    {
        var rewrite = new GraphRewrite(graph);
        var folded = new HashSet<NodeProto>(ReferenceEqualityComparer.Instance);
        foreach (NodeProto node in graph.Node.Where(node => !folded.Contains(node)))
        {
            rewrite.Keep(node);
            if (rewrite.Index.AsLayer(node) is not { OutputAxis: 0, Transpose: null } layer
                || rewrite.Index.OnlyConsumerOf(node.Output[0]) is not { OpType: "BatchNormalization" } norm
                || norm.Input.Skip(1).Any(name => rewrite.Index.Floats(name) is null))
            {
                continue;
            }

            using var scope = NewDisposeScope();
            Tensor[] state = [.. norm.Input.Skip(1).Select(name => GraphIndex.ToTensor(rewrite.Index.Floats(name)!))];
            (Tensor gain, Tensor shift, Tensor mean, Tensor variance) = (state[0], state[1], state[2], state[3]);
            Tensor factor = gain / (variance + GraphIndex.Attribute(norm, "epsilon")!.F).sqrt(), weight = GraphIndex.ToTensor(layer.Weight);
            Tensor centered = layer.Bias is null ? -mean : GraphIndex.ToTensor(layer.Bias) - mean;
            string input = node.Input[0];
            node.Input.Clear();
            node.Input.Add(input);
            node.Input.Add(rewrite.Constant($"{layer.Weight.Name}_folded", (weight.flatten(1) * factor.unsqueeze(1)).view(weight.shape)));
            node.Input.Add(rewrite.Constant($"{norm.Input[2]}_folded", (centered * factor) + shift));
            node.Output[0] = norm.Output[0];
            folded.Add(norm);
        }

        rewrite.Finish();
    }
}
