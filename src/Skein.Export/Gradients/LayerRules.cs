using Skein.Export.Lowering;
using static Skein.Export.Graphs.GraphBuilder;

namespace Skein.Export.Gradients;

/// <summary>The gradients of matrix products, softmax and normalization layers.</summary>
internal static class LayerRules
{
    public static IReadOnlyDictionary<string, GradientRule> All { get; } = new Dictionary<string, GradientRule>
    {
        ["Gemm"] = Gemm,
        ["MatMul"] = MatMul,
        ["Softmax"] = static (n, _) => n.Y * (n.G - (n.G * n.Y).Sum(n.Axis(-1))),
        ["LogSoftmax"] = static (n, _) => n.G - (n.Y.Op("Exp") * n.G.Sum(n.Axis(-1))),
        ["LayerNormalization"] = LayerNormalization,
        ["InstanceNormalization"] = InstanceNormalization,
        ["BatchNormalization"] = FrozenBatchNormalization,
    };

    /// <summary>Sums the gradient of an [n, channels, ...] output for each channel.</summary>
    public static Value SumPerChannel(Backward n, Value gradient) => gradient.Sum([0, .. Axes(2, n.Y.Rank)]).Reshape(-1);

    private static Value Gemm(Backward n, int input)
    {
        long transA = n.Int("transA", 0), transB = n.Int("transB", 0);
        return input switch
        {
            0 => transA == 0 ? Product(n.G, 0, n[1], 1 - transB) : Product(n[1], transB, n.G, 1),
            1 => transB == 0 ? Product(n[0], 1 - transA, n.G, 0) : Product(n.G, 1, n[0], transA),
            _ => n.Unbroadcast(n.G, 2) * n.Float("beta", 1),
        };

        Value Product(Value a, long flipA, Value b, long flipB) =>
            n.Graph.Op("Gemm", [a, b], ("transA", flipA), ("transB", flipB), ("alpha", n.Float("alpha", 1)));
    }

    private static Value MatMul(Backward n, int input)
    {
        (Value a, Value b) = (n[0], n[1]);
        if (a.Rank < 2 || b.Rank < 2) throw n.Unsupported("for vectors");
        if (input == 1 && b.Rank == 2)
        {
            // A linear layer: one product over all leading dimensions.
            return n.Graph.Op("Gemm", [Rows(a), Rows(n.G)], ("transA", 1));
        }

        Value gradient = input == 0 ? n.G.Op("MatMul", Flip(b)) : Flip(a).Op("MatMul", n.G);
        long[] from = n.Y.Shape, to = n[input].Shape;
        int added = from.Length - to.Length;
        return gradient.Sum([.. Axes(0, from.Length - 2).Where(axis => axis < added || to[axis - added] == 1)]).ReshapeLike(n[input]);

        Value Rows(Value value) => n.Graph.Op("Flatten", [value], ("axis", -1));

        static Value Flip(Value matrix) => matrix.Swap(matrix.Rank - 2, matrix.Rank - 1, matrix.Rank);
    }

    private static Value LayerNormalization(Backward n, int input)
    {
        long[] axes = Axes(n.Axis(-1), n.X.Rank);
        return input switch
        {
            0 => ThroughNormalization(n, n.G * n[1], axes),
            1 => n.Unbroadcast(n.G * Normalize(n, axes).Normalized, 1),
            _ => n.Unbroadcast(n.G, 2),
        };
    }

    private static Value InstanceNormalization(Backward n, int input)
    {
        long[] axes = Axes(2, n.X.Rank);
        return input switch
        {
            0 => ThroughNormalization(n, n.G * PerChannel(n, 1), axes),
            1 => SumPerChannel(n, n.G * Normalize(n, axes).Normalized),
            _ => SumPerChannel(n, n.G),
        };
    }

    private static Value FrozenBatchNormalization(Backward n, int input)
    {
        if (n.Int("training_mode", 0) != 0 || input > 2) throw n.Unsupported("unless its statistics are frozen");
        if (input == 2) return SumPerChannel(n, n.G);
        Value deviation = (PerChannel(n, 4) + n.Float("epsilon", 1e-5)).Op("Sqrt");
        return input == 0 ? n.G * (PerChannel(n, 1) / deviation) : SumPerChannel(n, n.G * (n.X - PerChannel(n, 3)) / deviation);
    }

    /// <summary>Turns the gradient of the normalized values into that of the input.</summary>
    private static Value ThroughNormalization(Backward n, Value gradient, long[] axes)
    {
        (Value normalized, Value deviation) = Normalize(n, axes);
        return (gradient - gradient.Mean(axes) - (normalized * (gradient * normalized).Mean(axes))) / deviation;
    }

    private static (Value Normalized, Value Deviation) Normalize(Backward n, long[] axes)
    {
        Value centered = n.X - n.X.Mean(axes);
        Value deviation = ((centered * centered).Mean(axes) + n.Float("epsilon", 1e-5)).Op("Sqrt");
        return (centered / deviation, deviation);
    }

    private static Value PerChannel(Backward n, int input) => NormalizationRules.PerChannel(n[input], n.X.Rank);
}
