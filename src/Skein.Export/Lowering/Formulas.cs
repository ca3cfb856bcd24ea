namespace Skein.Export.Lowering;

/// <summary>
/// Functions whose ONNX operator is missing, or loses tiny, large or infinite values. Where a formula has two branches, the unused one
/// gets a harmless argument, so that its gradient is not NaN.
/// </summary>
internal static class Formulas
{
    // ONNX Runtime's Sigmoid is accurate only to 1e-7 absolute, and returns 0 below -18.
    public static Value Sigmoid(Value x) => ((-x).Op("Exp") + 1).Op("Reciprocal");

    // The second term restores what rounding 1 + x loses.
    public static Value Log1p(Value x)
    {
        Value small = (x.Op("Abs") < 0.5).Where(x, x.Like(0)), rounded = small + 1;
        return (x + 1).Op("Log") + ((small - (rounded - 1)) / rounded);
    }

    public static Value Expm1(Value x)
    {
        Value isSmall = x.Op("Abs") < 0.5, tanh = (isSmall.Where(x, x.Like(0)) * 0.5).Op("Tanh");
        return isSmall.Where(tanh * 2 / (1 - tanh), x.Op("Exp") - 1);
    }

    // 1 - erf cancels in the tail, where Laplace's continued fraction converges quickly.
    public static Value Erfc(Value x)
    {
        const double Tail = 1.5, Underflow = 30;
        const int Depth = 20;
        Value tail = x.Op("Clip", x.Like(Tail), x.Like(Underflow)), fraction = tail;
        for (int level = Depth; level > 0; level--) fraction = tail + (x.Like(level / 2.0) / fraction);
        return (x > Tail).Where((-(tail * tail)).Op("Exp") / (fraction * Math.Sqrt(Math.PI)), 1 - x.Op("Erf"));
    }

    // Two equal infinities have no difference.
    public static Value LogAddExp(Value a, Value b)
    {
        Value gap = (a.Op("Equal", b) & (a.Op("Abs").EqualTo(double.PositiveInfinity))).Where(a.Like(0), a - b);
        return a.Op("Max", b) + (-gap.Op("Abs")).Op("Softplus");
    }

    // Scaled by the larger operand, whose square could overflow or vanish.
    public static Value Hypot(Value a, Value b)
    {
        (Value large, Value small) = (a.Op("Abs").Op("Max", b.Op("Abs")), a.Op("Abs").Op("Min", b.Op("Abs")));
        Value ratio = small / (large.EqualTo(0) | large.EqualTo(double.PositiveInfinity)).Where(a.Like(1), large);
        return large * ((ratio * ratio) + 1).Op("Sqrt");
    }

    public static Value Atan2(Value y, Value x)
    {
        Value bothInfinite = y.Op("Abs").EqualTo(double.PositiveInfinity) & x.Op("Abs").EqualTo(double.PositiveInfinity);
        Value slope = bothInfinite.Where(y.Op("Sign") * x.Op("Sign"), y / (y.EqualTo(0) & x.EqualTo(0)).Where(x.Like(1), x));
        return slope.Op("Atan") + (HasSignBit(x).Cast(x.Type) * (1 - (HasSignBit(y).Cast(x.Type) * 2)) * Math.PI);

        // -0 counts as negative.
        static Value HasSignBit(Value value) => value < 0 | value.Op("Reciprocal") < 0;
    }

    /// <summary>Interpolates from the nearer end, as PyTorch does, so that a weight of 1 gives exactly the end.</summary>
    public static Value Lerp(Value start, Value end, Value weight)
    {
        Value span = end - start;
        return (weight.Op("Abs") < 0.5).Where(start + (weight * span), end - (span * (1 - weight)));
    }

    /// <summary>Returns the remainder with the sign of the dividend. ONNX Runtime's own converts integers to float64.</summary>
    public static Value Fmod(Value a, Value b) => a.Type.IsFloat() ? a.Graph.Op("Mod", [a, b], ("fmod", 1)) : a - (a / b * b);

    /// <summary>Returns the remainder with the sign of the divisor.</summary>
    public static Value Remainder(Value a, Value b)
    {
        if (!a.Type.IsFloat()) return a.Op("Mod", b);
        Value rest = Fmod(a, b);
        return HasOtherSign(rest, b).Where(rest + b, rest);
    }

    // floor(a / b) is one too large where the quotient rounds up to a whole number, as in 1 / 0.1f.
    public static Value FloorDivide(Value a, Value b)
    {
        if (!a.Type.IsFloat()) return (a - a.Op("Mod", b)) / b;
        Value rest = Fmod(a, b), quotient = ((a - rest) / b) - HasOtherSign(rest, b).Cast(a.Type), floor = quotient.Op("Floor");
        return b.EqualTo(0).Where(a / b, floor + (quotient - floor > 0.5).Cast(a.Type));
    }

    /// <summary>Applies <c>Max</c> or <c>Min</c>. ONNX Runtime's kernels compare some int64 values by their lower halves.</summary>
    public static Value Extreme(string op, Value a, Value b) => a.Type switch
    {
        DataType.Int64 => (op == "Max" ? a > b : a < b).Where(a, b),
        DataType.Bool => op == "Max" ? a | b : a & b,
        _ => a.Op(op, b),
    };

    public static Value Sign(Value x) => x.Type == DataType.Int64 ? (x > 0).Cast(x.Type) - (x < 0).Cast(x.Type) : x.Op("Sign");

    private static Value HasOtherSign(Value rest, Value divisor) => (rest < 0 & divisor > 0) | (rest > 0 & divisor < 0);
}
