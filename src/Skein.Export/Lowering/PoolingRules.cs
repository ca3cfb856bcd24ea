using static Skein.Export.Graphs.GraphBuilder;

namespace Skein.Export.Lowering;

/// <summary>Max, average and adaptive pooling over one to three axes.</summary>
internal static class PoolingRules
{
    public static void AddTo(OperatorTable table)
    {
        foreach (int axes in new[] { 1, 2, 3 })
        {
            table.AddMany($"max_pool{axes}d max_pool{axes}d_with_indices", c => Batched(c, axes, x => MaxPool(c, x, axes)));
            table.AddMany($"avg_pool{axes}d", c => Batched(c, axes, x => [AveragePool(c, x, axes)]));
            table.AddMany($"adaptive_avg_pool{axes}d", c => Batched(c, axes, x => [Adaptive(c, x, axes, "Average")]));
            table.AddMany($"adaptive_max_pool{axes}d", c => Batched(c, axes, x => [Adaptive(c, x, axes, "Max")]));
        }

        table.Add("max_unpool2d max_unpool3d", Unpool);
    }

    // PyTorch also pools a single sample without a batch axis.
    private static Value[] Batched(Call call, int axes, Func<Value, Value[]> pool) =>
        call.X.Rank == axes + 2 ? pool(call.X) : [.. pool(call.X.Unsqueeze(0)).Select(static result => result.Squeeze(0))];

    // (input, kernel_size, stride, padding, dilation, ceil_mode)
    private static Value[] MaxPool(Call call, Value x, int axes)
    {
        long[] dilations = call.Ints(4, axes);
        Window window = Window.Of(call, axes, dilations, call.Flag(5));
        Value padded = x;
        Value? positions = null;
        if (window.After.Zip(window.Kernel).Any(static axis => axis.First >= axis.Second))
        {
            // ONNX Runtime refuses a padding as wide as the kernel, which a dilated window may need.
            Value pads = call.Graph.Ints([.. new long[axes + 4], .. window.After]);
            (padded, positions) = (x.Op("Pad", pads, x.Like(double.NegativeInfinity)), IndexingRules.Positions(x).Op("Pad", pads));
            window = window with { After = new long[axes] };
        }

        // A separate node for the indices, which is dropped if they are unused: it rules out the runtime's fast kernel. ONNX numbers the
        // positions of the whole tensor, and PyTorch those of one channel.
        (string, object)[] attributes = [.. window.Attributes, ("dilations", dilations)];
        Value indices = call.Graph.Op("MaxPool", 2, [padded], attributes)[1] with { Type = DataType.Int64 };
        indices = positions?.Reshape(-1).Gather(indices, 0) ?? indices;
        return [Pool(padded, "MaxPool", attributes), indices.Op("Mod", x.Sizes(2, axes + 2).Reduce("ReduceProd", []))];
    }

    // ONNX Runtime's maximum of a fully masked window is the lowest finite number. Restoring -inf would keep an int8 graph from fusing,
    // so it is left out for the results of layers.
    private static Value Pool(Value x, string op, params (string, object)[] attributes)
    {
        Value pooled = x.With(op, attributes);
        if (!op.EndsWith("MaxPool", StringComparison.Ordinal) || !x.Type.IsFloat() || !MayBeMasked(x, [])) return pooled;
        Value visible = (!x.EqualTo(double.NegativeInfinity)).Cast(DataType.Float).With(op, attributes);
        return (visible > 0).Where(pooled, x.Like(double.NegativeInfinity));
    }

    private static bool MayBeMasked(Value x, HashSet<string> seen) => seen.Add(x.Name) && x.Graph.ProducerOf(x) switch
    {
        null => x.Name.Length > 0 && !x.Graph.IsConstant(x),
        { OpType: "Conv" or "ConvTranspose" or "Gemm" or "MatMul" or "Relu" or "Shape" } => false,
        { OpType: "Where" or "Log" } => true,
        var node => node.Input.Any(name => MayBeMasked(x with { Name = name }, seen)),
    };

    // (input, kernel_size, stride, padding, ceil_mode, count_include_pad, divisor_override)
    private static Value AveragePool(Call call, Value x, int axes)
    {
        if (call[6] is not (null or 0L)) throw call.Unsupported("divisor_override has no translation");
        Window window = Window.Of(call, axes, [.. Enumerable.Repeat(1L, axes)], call.Flag(4));
        bool countsPadding = call.Flag(5) && window.Before.Any(static size => size > 0);
        Value pooled = x.With("AveragePool", [.. window.Attributes, ("count_include_pad", countsPadding)]);

        // PyTorch counts the padding, but not the part of the last window that overhangs it.
        foreach (int axis in Enumerable.Range(0, axes).Where(axis => countsPadding && window.After[axis] > window.Before[axis]))
        {
            Value rest = x.Size(axis + 2) + (2 * window.Before[axis]) - (pooled.Size(axis + 2).Range() * window.Strides[axis]);
            Value kernel = x.Like(window.Kernel[axis]);
            pooled *= (kernel / rest.Cast(x.Type).Op("Min", kernel)).Unsqueeze(Axes(1, axes - axis));
        }

        return pooled;
    }

    private static Value Adaptive(Call call, Value x, int axes, string kind)
    {
        (long[] input, long[] output) = (call.X.Shape[^axes..], call.Shape[^axes..]);
        if (output.All(static size => size == 1)) return Pool(x, $"Global{kind}Pool");
        if (input.Zip(output).All(static sizes => sizes is ( > 0, > 0) && sizes.First % sizes.Second == 0))
        {
            long[] kernel = [.. input.Zip(output, static (from, to) => from / to)];
            return Pool(x, $"{kind}Pool", ("kernel_shape", kernel), ("strides", kernel));
        }

        // Window i covers floor(i * length / count) to before ceil((i + 1) * length / count), and the axes are pooled in turn.
        for (int axis = 2; axis < axes + 2; axis++)
        {
            (Value length, Value count) = (x.Size(axis), call.Vector(call.List(1)[axis - 2]).Squeeze(0));
            Value windows = count.Range().Unsqueeze(1), offsets = ((length / count) + 2).Range();
            (Value positions, Value end) = ((windows * length / count) + offsets, (((windows + 1) * length) + count - 1) / count);
            Value covers = positions < end, values = x.Gather(covers.Where(positions, end - 1), axis);     // [..., count, offsets, ...]
            Value inside = covers.Unsqueeze(Axes(2, axes + 3 - axis));
            x = kind == "Max"
                ? values.Reduce("ReduceMax", [axis + 1])
                : inside.Where(values, x.Like(0)).Reduce("ReduceSum", [axis + 1]) / inside.Cast(x.Type).Reduce("ReduceSum", [1]);
        }

        return x;
    }

    // (input, indices, output_size, …)
    private static Value Unpool(Call call)
    {
        int leading = call.X.Rank - call.List(2).Length;
        long[] flat = [.. Axes(0, leading).Select(static _ => 0L), -1];
        Value zeros = call.X.Like(0).Expand(call.Vector([call.X.Sizes(0, leading), .. call.List(2)]));
        return call.Graph.Op("ScatterElements", [zeros.Reshape(flat), call.Tensor(1).Reshape(flat), call.X.Reshape(flat)], ("axis", -1))
            .Reshape(zeros.Sizes());
    }

    /// <summary>
    /// A pooling window, with <c>ceil_mode</c> expressed as more padding at the end. ONNX's own attribute also counts a last window that
    /// starts in the padding, which PyTorch drops.
    /// </summary>
    private sealed record Window(long[] Kernel, long[] Strides, long[] Before, long[] After)
    {
        public (string, object)[] Attributes => [("kernel_shape", Kernel), ("strides", Strides), ("pads", Before.Concat(After).ToArray())];

        public static Window Of(Call call, int axes, long[] dilations, bool roundsUp)
        {
            (long[] kernel, long[] pads) = (call.Ints(1, axes), call.Ints(3, axes));
            long[] strides = call.List(2).Length == 0 ? kernel : call.Ints(2, axes);
            return new Window(kernel, strides, pads, roundsUp ? [.. Enumerable.Range(0, axes).Select(End)] : pads);

            long End(int axis)
            {
                (long span, long from, long to) =
                    ((dilations[axis] * (kernel[axis] - 1)) + 1, call.X.Shape[^(axes - axis)], call.Shape[^(axes - axis)]);
                return from > 0
                    ? Math.Max(pads[axis], ((to - 1) * strides[axis]) + span - from - pads[axis])
                    : Math.Min(pads[axis] + strides[axis], span) - 1;
            }
        }
    }
}
