using Skein.Export.Graphs;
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

    // (input, kernel_size, stride, padding, …)
    private static (string, object)[] Window(Call call, int axes) =>
    [
        ("kernel_shape", call.Ints(1, axes)), ("strides", call.Ints(call.List(2).Length == 0 ? 1 : 2, axes)),
        ("pads", ConvolutionRules.BothSides(call.Ints(3, axes))),
    ];

    private static Value[] MaxPool(Call call, Value x, int axes)
    {
        (string, object)[] attributes = [.. Window(call, axes), ("dilations", call.Ints(4, axes)), ("ceil_mode", call.Flag(5))];
        // A separate node for the indices, which is dropped if they are unused: it rules out the runtime's fast kernel. ONNX numbers the
        // positions of the whole tensor, and PyTorch those of one channel.
        Value indices = call.Graph.Op("MaxPool", 2, [x], attributes)[1] with { Type = DataType.Int64 };
        return [x.With("MaxPool", attributes), indices.Op("Mod", x.Sizes(2, axes + 2).Reduce("ReduceProd", []))];
    }

    private static Value AveragePool(Call call, Value x, int axes) => call[6] is null or 0L
        ? x.With("AveragePool", [.. Window(call, axes), ("ceil_mode", call.Flag(4)), ("count_include_pad", call.Flag(5))])
        : throw call.Unsupported("divisor_override has no translation");

    private static Value Adaptive(Call call, Value x, int axes, string kind)
    {
        (long[] input, long[] output) = (call.X.Shape[^axes..], call.Shape[^axes..]);
        if (output.All(static size => size == 1)) return x.Op($"Global{kind}Pool");
        if (input.Zip(output).All(static sizes => sizes is ( > 0, > 0) && sizes.First % sizes.Second == 0))
        {
            long[] kernel = [.. input.Zip(output, static (from, to) => from / to)];
            return x.With($"{kind}Pool", ("kernel_shape", kernel), ("strides", kernel));
        }

        // Window i covers floor(i * length / count) to before ceil((i + 1) * length / count), and the axes are pooled in turn.
        for (int axis = 2; axis < axes + 2; axis++)
        {
            (Value length, Value count) = (x.Size(axis), call.Vector(call.List(1)[axis - 2]).Squeeze(0));
            (Value windows, Value positions) = (count.Range(), length.Range().Unsqueeze(1));
            (Value start, Value end) = (windows * length / count, (((windows + 1) * length) + count - 1) / count);
            Value covers = positions >= start & positions < end, rows = x.MoveAxis(axes + 2, axis, axes + 1);      // [length, count]
            Value pooled = kind == "Max"
                ? covers.Where(rows.Unsqueeze(-1), x.Like(double.NegativeInfinity)).Reduce("ReduceMax", [-2])
                : rows.Op("MatMul", covers.Cast(x.Type) / (end - start).Cast(x.Type));
            x = pooled.MoveAxis(axes + 2, axes + 1, axis);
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
}
