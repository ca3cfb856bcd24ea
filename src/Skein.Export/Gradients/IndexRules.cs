namespace Skein.Export.Gradients;

/// <summary>The gradients of operators that rearrange, select or reduce elements.</summary>
internal static class IndexRules
{
    public static IReadOnlyDictionary<string, GradientRule> All { get; } = new Dictionary<string, GradientRule>
    {
        ["Reshape"] = Reshape,
        ["Flatten"] = Reshape,
        ["Squeeze"] = Reshape,
        ["Unsqueeze"] = Reshape,
        ["Transpose"] = Transpose,
        ["Expand"] = static (n, _) => n.Unbroadcast(n.G, 0),
        ["Concat"] = Concat,
        ["Split"] = Split,
        ["Gather"] = Gather,
        ["GatherElements"] = static (n, _) => Scatter(n.X.Zeros(), n[1], n.G, n.Axis(0)),
        ["Slice"] = Selection,
        ["Tile"] = Selection,
        ["Pad"] = Pad,
        ["ReduceSum"] = static (n, _) => Spread(n, n.G),
        ["ReduceMean"] = static (n, _) => Spread(n, n.G * Count(n.Y) / Count(n.X)),
        ["ReduceMax"] = Extreme,
        ["ReduceMin"] = Extreme,
    };

    /// <summary>Sums gradients into a tensor shaped like <paramref name="input"/>, at their flat positions.</summary>
    public static Value ScatterFlat(Value input, Value positions, Value gradient) =>
        Scatter(input.Zeros().Reshape(-1), positions.Reshape(-1), gradient.Reshape(-1), axis: 0).ReshapeLike(input);

    // Not ScatterND, which ONNX Runtime runs in parallel even when indices repeat.
    private static Value Scatter(Value zeros, Value indices, Value gradient, int axis) =>
        zeros.Graph.Op("ScatterElements", [zeros, indices, gradient], ("axis", axis), ("reduction", "add"));

    private static Value Reshape(Backward n, int input) => n.G.ReshapeLike(n.X);

    private static Value Transpose(Backward n, int input) => n.Ints("perm") is { } order
        ? n.G.Transpose([.. order.Select((_, axis) => (long)Array.IndexOf(order, (long)axis))])
        : n.G.Op("Transpose");

    private static Value Concat(Backward n, int input)
    {
        int axis = n.Axis(0);
        long[] sizes = [.. Enumerable.Range(0, input + 1).Select(part => n[part].Shape[axis])];
        if (sizes.Contains(-1)) throw n.Unsupported("along the batch dimension");
        return n.G.Op("Slice", n.Graph.Ints(sizes.Sum() - sizes[^1]), n.Graph.Ints(sizes.Sum()), n.Graph.Ints(axis));
    }

    private static Value Split(Backward n, int input) => n.Graph.Op(
        "Concat", [.. n.Gradients.Select((gradient, part) => gradient ?? n.ValueOf(n.Node.Output[part]).Zeros())], ("axis", n.Axis(0)));

    private static Value Gather(Backward n, int input)
    {
        int axis = n.Axis(0);
        // Flattens the indices' dimensions into one: the gradient then has the rank of the table.
        Value sizes = n.Graph.Concat(0, n.X.Sizes(0, axis), n.Graph.Ints(-1), n.X.Sizes(axis + 1, n.X.Rank));
        Value gradient = n.G.Op("Reshape", sizes);
        Value indices = n[1].Reshape([.. Enumerable.Range(0, n.X.Rank).Select(one => one == axis ? -1L : 1)]);
        return Scatter(n.X.Zeros(), indices.Op("Expand", gradient.Op("Shape")), gradient, axis);
    }

    // Applying the same operator to the elements' positions shows where each output came from.
    private static Value Selection(Backward n, int input)
    {
        Value positions = n.X.Op("Size").Range().ReshapeLike(n.X);
        IEnumerable<Value?> others = n.Node.Input.Skip(1).Select(name => name.Length == 0 ? null : n.ValueOf(name));
        return ScatterFlat(n.X, n.Graph.Op(n.Node.OpType, [positions, .. others]), n.G);
    }

    private static Value Pad(Backward n, int input)
    {
        if (input != 0 || n.Text("mode") is not (null or "constant")) throw n.Unsupported("except for constant padding");
        return n.G.Op("Pad", -n[1], null, n.Has(3) ? n[3] : null);
    }

    // Ties share the gradient evenly, as in torch.amax.
    private static Value Extreme(Backward n, int input)
    {
        Value chosen = n.X.Mask("Equal", Keep(n, n.Y));
        return chosen * (Keep(n, n.G) / (n.Has(1) ? chosen.Op("ReduceSum", n[1]) : chosen.Op("ReduceSum")));
    }

    private static Value Spread(Backward n, Value reduced) => Keep(n, reduced).Op("Expand", n.X.Sizes());

    /// <summary>Restores the dimensions that a reduction has dropped, with size 1.</summary>
    private static Value Keep(Backward n, Value reduced) => n.Y.Rank is > 0 and var rank && rank < n.X.Rank
        ? reduced.Op("Unsqueeze", n[1])
        : reduced;

    private static Value Count(Value value) => value.Op("Size").Cast(DataType.Float);
}
