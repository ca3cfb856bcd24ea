namespace Skein.Export.Lowering;

/// <summary>Reductions, norms and sorting. Overloads are told apart by their number of arguments.</summary>
internal static class ReductionRules
{
    public static void AddTo(OperatorTable table)
    {
        // (x, dtype) or (x, dim, keepdim, dtype)
        table.Add("sum", c => Reduce(c, c.Promoted, "ReduceSum", c.Count > 2));
        table.Add("mean", c => Reduce(c, c.Promoted, "ReduceMean", c.Count > 2));
        table.Add("prod", c => Reduce(c, c.Promoted, "ReduceProd", c.Count > 2));
        table.Add("amax", c => Reduce(c, Ordered(c.X), "ReduceMax"));
        table.Add("amin", c => Reduce(c, Ordered(c.X), "ReduceMin"));
        table.Add("logsumexp special_logsumexp", c => Reduce(c, c.Promoted, "ReduceLogSumExp"));
        table.Add("any", c => Reduce(c, Indicator(c.X), "ReduceMax"));
        table.Add("all", c => Reduce(c, Indicator(c.X), "ReduceMin"));
        table.Add("count_nonzero", c => Reduce(c, Indicator(c.X), "ReduceSum"));
        table.AddMany("max", c => Extreme(c, "Max"));
        table.AddMany("min", c => Extreme(c, "Min"));
        table.AddMany("aminmax", c => [Reduce(c, Ordered(c.X), "ReduceMin"), Reduce(c, Ordered(c.X), "ReduceMax")]);
        table.Add("argmax", c => Position(c, "ArgMax"));
        table.Add("argmin", c => Position(c, "ArgMin"));
        table.Add("cumsum", c => c.Promoted.Op("CumSum", c.Graph.Scalar(c.Axis(1))));
        table.Add("cumprod", CumulativeProduct);

        table.Add("var", c => Moments(c).Variance);
        table.Add("std", c => Moments(c).Variance.Op("Sqrt"));
        table.AddMany("var_mean", c => [Moments(c).Variance, Moments(c).Mean]);
        table.AddMany("std_mean", c => [Moments(c).Variance.Op("Sqrt"), Moments(c).Mean]);

        table.Add("norm linalg_vector_norm", c => Norm(c.Promoted, c.Number(1, 2), (c[2] is object[]) ? c.Axes(2) : [], c.Flag(3)));
        table.Add("linalg_norm", c => c[1] is null or "fro" || c.Axes(2).Length == 1 || c.X.Rank == 1
            ? Norm(c.Promoted, c[1] is string ? 2 : c.Number(1, 2), c.Axes(2), c.Flag(3))
            : throw c.Unsupported("of the matrix norms, only the Frobenius norm has a translation"));
        table.Add("frobenius_norm", c => Norm(c.X, 2, c.Axes(1), c.Flag(2)));
        table.Add("pairwise_distance", c => Norm(c.Promoted - c.Operand(1) + c.Number(3), c.Number(2), [-1], c.Flag(4)));
        table.Add("cdist", c => Norm(c.X.Unsqueeze(-2) - c.Tensor(1).Unsqueeze(-3), c.Number(2), [-1], keep: false));
        table.Add("cosine_similarity", CosineSimilarity);

        table.AddMany("topk", c => TopK(c.X, c.Vector(1), c.Axis(2), c.Flag(3)));
        table.AddMany("sort", Sort);
        table.Add("argsort", c => Sort(c)[1]);
    }

    // ONNX Runtime orders no Booleans.
    private static Value Indicator(Value x) => x.Cast(DataType.Bool).Cast(DataType.Int64);

    private static Value Ordered(Value x) => x.Type == DataType.Bool ? x.Cast(DataType.Int32) : x;

    private static Value Reduce(Call call, Value x, string op, bool hasAxes = true)
    {
        if (call.X.Rank == 0) return x;
        (long[] axes, bool keep) = (hasAxes ? call.Axes(1) : [], hasAxes && call.Flag(2));
        if (call.X.Type != DataType.Int64 || x.Type != DataType.Int64 || op == "ReduceProd") return x.Reduce(op, axes, keep);

        // ONNX Runtime sums int64 values in float64, and compares some by their lower halves. Each half is exact in float64.
        const double Half = 1L << 32;
        Value upper = x / Half, high = upper.Cast(DataType.Double), low = (x - (upper * Half)).Cast(DataType.Double);
        if (op != "ReduceSum")
        {
            low = high.Op("Equal", high.Reduce(op, axes, keep: true)).Where(low, low.Like(op == "ReduceMax" ? -Half : Half));
        }

        return (high.Reduce(op, axes, keep).Cast(x.Type) * Half) + low.Reduce(op, axes, keep).Cast(x.Type);
    }

    // (x), (x, other) or (x, dim, keepdim)
    private static Value[] Extreme(Call call, string op) => call.Count switch
    {
        2 => [Formulas.Extreme(op, call.Promoted, call.Operand(1))],
        1 => [Reduce(call, Ordered(call.X), $"Reduce{op}", hasAxes: false)],
        _ => [Reduce(call, Ordered(call.X), $"Reduce{op}"), Position(call, $"Arg{op}")],
    };

    private static Value Position(Call call, string op) => call[1] is null
        ? Ordered(call.X).Reshape(-1).With(op, ("keepdims", false)).Reshape(call.Shape)
        : Ordered(call.X).With(op, ("axis", call.Axis(1)), ("keepdims", call.Flag(2)));

    // (x, unbiased) or (x, dim, unbiased or correction, keepdim)
    private static (Value Variance, Value Mean) Moments(Call call)
    {
        Value x = call.X;
        long[] axes = call.Count > 2 ? call.Axes(1) : [];
        Value mean = x.Reduce("ReduceMean", axes, keep: true), centered = x - mean;
        Value count = (x.Op("Size") / mean.Op("Size")).Cast(x.Type) - call.Number(call.Count > 2 ? 2 : 1, absent: 1);
        return ((centered * centered).Reduce("ReduceSum", axes, call.Flag(3)) / count, x.Reduce("ReduceMean", axes, call.Flag(3)));
    }

    private static Value Norm(Value x, double order, long[] axes, bool keep) => order switch
    {
        0 => Indicator(x).Reduce("ReduceSum", axes, keep),
        1 => x.Reduce("ReduceL1", axes, keep),
        2 => x.Reduce("ReduceL2", axes, keep),
        double.PositiveInfinity => x.Op("Abs").Reduce("ReduceMax", axes, keep),
        double.NegativeInfinity => x.Op("Abs").Reduce("ReduceMin", axes, keep),
        _ => x.Op("Abs").Op("Pow", x.Like(order)).Reduce("ReduceSum", axes, keep).Op("Pow", x.Like(1 / order)),
    };

    private static Value CosineSimilarity(Call call)
    {
        // Counted from the back, the axis is the same for operands of different ranks.
        int rank = Math.Max(call.X.Rank, call.Tensor(1).Rank);
        long[] axis = [call.Axis(2, rank) - rank];
        return (Unit(call.Promoted) * Unit(call.Operand(1))).Reduce("ReduceSum", axis);

        Value Unit(Value x) => x / Norm(x, 2, axis, keep: true).Op("Max", call.Operand(3, x.Type));
    }

    // ONNX has no running product. The magnitudes add as logarithms, and the number of negative factors gives the sign.
    private static Value CumulativeProduct(Call call)
    {
        if (!call.Type.IsFloat()) throw call.Unsupported("only floating-point products have a translation");
        (Value x, Value axis) = (call.Promoted, call.Graph.Scalar(call.Axis(1)));
        Value flips = (x < 0).Cast(DataType.Int64).Op("CumSum", axis).Op("Mod", call.Graph.Scalar(2));
        return x.Op("Abs").Op("Log").Op("CumSum", axis).Op("Exp") * (1 - (flips.Cast(x.Type) * 2));
    }

    // (x, dim, descending) or (x, stable, dim, descending)
    private static Value[] Sort(Call call)
    {
        int axis = call.Axis(call.Count - 2);
        return TopK(call.X, call.X.Sizes(axis, axis + 1), axis, call.Flag(call.Count - 1));
    }

    private static Value[] TopK(Value x, Value count, int axis, bool largest)
    {
        Value[] results = x.Graph.Op("TopK", 2, [Ordered(x), count], ("axis", axis), ("largest", largest));
        return [results[0], results[1] with { Type = DataType.Int64 }];
    }
}
