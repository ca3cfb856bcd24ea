namespace Skein.Export.Gradients;

/// <summary>The gradients of convolution and pooling over [n, channels, ...] with any number of spatial dimensions.</summary>
internal static class WindowRules
{
    public static IReadOnlyDictionary<string, GradientRule> All { get; } = new Dictionary<string, GradientRule>
    {
        ["Conv"] = static (n, input) => input switch
        {
            0 => Transposed(n, n.G, n[1], n[1].Shape[2..], n.Int("group", 1)),
            1 => Filters(n),
            _ => LayerRules.SumPerChannel(n, n.G),
        },
        ["MaxPool"] = static (n, _) => MaxPool(n, n.IntegerAttributes),
        ["GlobalMaxPool"] = static (n, _) => MaxPool(n, ("kernel_shape", n.X.Shape[2..])),
        ["AveragePool"] = AveragePool,
        ["GlobalAveragePool"] = static (n, _) => (n.G * (1.0 / Product(n.X.Shape[2..]))).Op("Expand", n.X.Sizes()),
    };

    /// <summary>Returns the gradient of a convolution's input, which is the transposed convolution of the output's gradient.</summary>
    private static Value Transposed(Backward n, Value gradient, Value filters, long[] kernel, long groups)
    {
        (long[] strides, long[] dilations, long[] pads) = WindowOf(n);
        // With a stride, the last windows may leave some of the input uncovered.
        long[] uncovered =
        [
            .. kernel.Select((size, axis) =>
                n.X.Shape[axis + 2] + pads[axis] + pads[axis + kernel.Length]
                - (((n.Y.Shape[axis + 2] - 1) * strides[axis]) + ((size - 1) * dilations[axis]) + 1)),
        ];
        return n.Graph.Op(
            "ConvTranspose", [gradient, filters],
            ("strides", strides), ("dilations", dilations), ("pads", pads), ("group", groups), ("output_padding", uncovered));
    }

    // A convolution of the input with the output's gradient, in which batch and channels exchange roles, as do stride and dilation.
    private static Value Filters(Backward n)
    {
        (long[] strides, long[] dilations, long[] pads) = WindowOf(n);
        (long groups, int rank, long[] filters) = (n.Int("group", 1), n.X.Rank, n[1].Shape);
        Value input = groups == 1
            ? n.X.Swap(0, 1, rank)
            : n.X.Reshape([-1, groups, filters[1], .. n.X.Shape[2..]]).Swap(0, 2, rank + 1).Reshape([filters[1], -1, .. n.X.Shape[2..]]);
        Value gradient = n.Graph.Op(
            "Conv", [input, n.G.Swap(0, 1, rank)], ("strides", dilations), ("dilations", strides), ("pads", pads), ("group", groups));
        return gradient.Swap(0, 1, rank).Op("Slice", n.Graph.Ints(new long[rank]), n.Graph.Ints(filters));
    }

    private static Value MaxPool(Backward n, params (string, object)[] window) =>
        IndexRules.ScatterFlat(n.X, n.Graph.Op("MaxPool", 2, [n.X], window)[1], n.G);

    private static Value AveragePool(Backward n, int input)
    {
        if (n.Int("count_include_pad", 0) == 0 && WindowOf(n).Pads.Any(static pad => pad != 0))
        {
            throw n.Unsupported("when it does not count its padding");
        }

        long[] kernel = n.Ints("kernel_shape")!;
        Value weights = n.G.Like(1.0 / Product(kernel)).Op("Expand", n.Graph.Ints([1, 1, .. kernel]));
        return Transposed(n, n.G.Reshape([-1, 1, .. n.Y.Shape[2..]]), weights, kernel, groups: 1).ReshapeLike(n.X);
    }

    private static (long[] Strides, long[] Dilations, long[] Pads) WindowOf(Backward n)
    {
        if (n.Text("auto_pad") is not (null or "NOTSET" or "VALID")) throw n.Unsupported("with automatic padding");
        if (n.X.Shape.Skip(1).Contains(-1)) throw n.Unsupported("across the samples of a batch");
        long[] ones = [.. Enumerable.Repeat(1L, n.X.Rank - 2)];
        return (n.Ints("strides") ?? ones, n.Ints("dilations") ?? ones, n.Ints("pads") ?? new long[2 * ones.Length]);
    }

    private static long Product(long[] sizes) => sizes.Aggregate(1L, static (product, size) => product * size);
}
