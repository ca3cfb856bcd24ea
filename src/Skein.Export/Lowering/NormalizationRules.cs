using static Skein.Export.Graphs.GraphBuilder;

namespace Skein.Export.Lowering;

/// <summary>Normalization layers.</summary>
internal static class NormalizationRules
{
    public static void AddTo(OperatorTable table)
    {
        // (input, weight, bias, running_mean, running_var, uses the input's statistics, momentum, eps, …)
        table.Add("batch_norm", c => c.Flag(5) ? Affine(c, Standardize(c.X, [0, .. Axes(2, c.X.Rank)], c.Number(7)), 1) : Running(c));
        table.Add("instance_norm", c => c.Flag(5) ? Affine(c, Standardize(c.X, Axes(2, c.X.Rank), c.Number(7)), 1) : Running(c));
        table.Add("group_norm", c => Affine(c, Standardize(c.X.Reshape(0, c.Int(1), -1), [2], c.Number(4)).Reshape(c.X.Sizes()), 2));
        table.Add("layer_norm", c => c.Graph.Op(
            "LayerNormalization", [c.X, c.Optional(2) ?? c.X.Like(1).Expand(c.Vector(1)), c.Optional(3)],
            ("axis", -c.List(1).Length), ("epsilon", c.Number(4))));
        table.Add("rms_norm", RootMeanSquare);
    }

    /// <summary>Shapes a vector so that it broadcasts along the channel axis of a tensor of the given rank.</summary>
    public static Value PerChannel(Value vector, int rank) => rank <= 2 ? vector : vector.Reshape([-1, .. Enumerable.Repeat(1L, rank - 2)]);

    private static Value Running(Call call) => call.Graph.Op(
        "BatchNormalization",
        [
            call.X, call.Optional(1) ?? call.X.Like(1).Expand(call.Tensor(3).Sizes()),
            call.Optional(2) ?? call.X.Like(0).Expand(call.Tensor(3).Sizes()), call.Tensor(3), call.Tensor(4),
        ],
        ("epsilon", call.Number(7)));

    private static Value Standardize(Value x, long[] axes, double epsilon)
    {
        Value centered = x - x.Reduce("ReduceMean", axes, keep: true);
        return centered / ((centered * centered).Reduce("ReduceMean", axes, keep: true) + epsilon).Op("Sqrt");
    }

    private static Value Affine(Call call, Value x, int weightArgument)
    {
        if (call.Optional(weightArgument) is { } weight) x *= PerChannel(weight, call.X.Rank);
        return call.Optional(weightArgument + 1) is { } bias ? x + PerChannel(bias, call.X.Rank) : x;
    }

    private static Value RootMeanSquare(Call call)
    {
        const double Float32Epsilon = 1.1920928955078125e-7;
        Value mean = (call.X * call.X).Reduce("ReduceMean", Axes(-call.List(1).Length, 0), keep: true);
        Value normalized = call.X / (mean + call.Number(3, Float32Epsilon)).Op("Sqrt");
        return call.Optional(2) is { } weight ? normalized * weight : normalized;
    }
}
