namespace Skein.Export.Lowering;

/// <summary>Elementwise arithmetic, comparisons and logic.</summary>
internal static class ArithmeticRules
{
    public static void AddTo(OperatorTable table)
    {
        foreach (string op in "Exp Log Sqrt Sin Cos Tan Sinh Cosh Tanh Reciprocal".Split(' '))
        {
            table.Add(op.ToLowerInvariant(), c => c.Promoted.Op(op));
        }

        foreach (string op in "Asin Acos Atan Asinh Acosh Atanh".Split(' '))
        {
            table.Add($"a{op[1..]} arc{op[1..]}", c => c.Promoted.Op(op));
        }

        table.Add("abs absolute", c => c.Promoted.Op("Abs"));
        table.Add("neg negative", c => -c.X);
        table.Add("sign sgn", c => Formulas.Sign(c.X));
        table.Add("erf special_erf", c => c.Promoted.Op("Erf"));
        table.Add("erfc special_erfc", c => Formulas.Erfc(c.Promoted));
        table.Add("rsqrt", c => c.Promoted.Op("Sqrt").Op("Reciprocal"));
        table.Add("square", c => c.X * c.X);
        table.Add("exp2 special_exp2", c => c.Promoted.Like(2).Op("Pow", c.Promoted));
        table.Add("expm1 special_expm1", c => Formulas.Expm1(c.Promoted));
        table.Add("log1p special_log1p", c => Formulas.Log1p(c.Promoted));
        table.Add("log2", c => c.Promoted.Op("Log") / Math.Log(2));
        table.Add("log10", c => c.Promoted.Op("Log") / Math.Log(10));
        table.Add("floor", c => c.Type.IsFloat() ? c.X.Op("Floor") : c.X);
        table.Add("ceil", c => c.Type.IsFloat() ? c.X.Op("Ceil") : c.X);
        table.Add("round", c => c.Type.IsFloat() ? Round(c.X, c.Number(1)) : c.X);
        table.Add("trunc fix", c => Truncate(c.X));
        table.Add("frac", c => c.X - Truncate(c.X));

        table.Add("add", c => c.Type == DataType.Bool ? c.Promoted | c.Operand(1) : c.Promoted + Scaled(c, c.Operand(1), 2));
        table.Add("sub subtract", c => c.Promoted - Scaled(c, c.Operand(1), 2));
        table.Add("rsub", c => c.Operand(1) - Scaled(c, c.Promoted, 2));
        table.Add("mul multiply", Multiply);
        table.Add("div divide true_divide", c => Divide(c, c[2] as string));
        table.Add("floor_divide", c => Divide(c, "floor"));
        table.Add("remainder", c => Formulas.Remainder(c.Promoted, c.Operand(1)));
        table.Add("fmod", c => Formulas.Fmod(c.Promoted, c.Operand(1)));
        table.Add("pow", Power);
        table.Add("maximum clamp_min", c => Formulas.Extreme("Max", c.Promoted, c.Operand(1)));
        table.Add("minimum clamp_max", c => Formulas.Extreme("Min", c.Promoted, c.Operand(1)));
        table.Add("addcmul", c => c.Promoted + (Scaled(c, c.Operand(1), 3) * c.Operand(2)));
        table.Add("addcdiv", c => c.Promoted + (Scaled(c, c.Operand(1), 3) / c.Operand(2)));
        table.Add("lerp", c => Formulas.Lerp(c.Promoted, c.Operand(1), c.Operand(2)));
        table.Add("xlogy special_xlogy", c => XLogY(c.Promoted, c.Operand(1)));
        table.Add("hypot", c => Formulas.Hypot(c.Promoted, c.Operand(1)));
        table.Add("logaddexp", c => Formulas.LogAddExp(c.Promoted, c.Operand(1)));
        table.Add("atan2 arctan2", c => Formulas.Atan2(c.Promoted, c.Operand(1)));
        table.Add("clamp clip", c => Clamp(c, 1, 2));
        table.Add("nan_to_num", NanToNumber);

        table.Add("eq", c => Compare(c, "Equal"));
        table.Add("ne not_equal", c => !Compare(c, "Equal"));
        table.Add("lt less", c => Compare(c, "Less"));
        table.Add("le less_equal", c => Compare(c, "LessOrEqual"));
        table.Add("gt greater", c => Compare(c, "Greater"));
        table.Add("ge greater_equal", c => Compare(c, "GreaterOrEqual"));
        table.Add("isnan", c => Real(c.X).Op("IsNaN"));
        table.Add("isinf", c => Real(c.X).Op("IsInf"));
        table.Add("isfinite", c => !(Real(c.X).Op("IsNaN") | Real(c.X).Op("IsInf")));
        table.Add("isposinf", c => Real(c.X).EqualTo(double.PositiveInfinity));
        table.Add("isneginf", c => Real(c.X).EqualTo(double.NegativeInfinity));
        table.Add("logical_not", c => !c.X.Cast(DataType.Bool));
        table.Add("bitwise_not", c => c.X.Op(c.Type == DataType.Bool ? "Not" : "BitwiseNot"));
        foreach (string op in new[] { "And", "Or", "Xor" })
        {
            string name = op.ToLowerInvariant();
            table.Add($"logical_{name}", c => c.X.Cast(DataType.Bool).Op(op, c.Operand(1, DataType.Bool)));
            table.Add($"bitwise_{name} __{name}__", c => c.Promoted.Op(c.Type == DataType.Bool ? op : $"Bitwise{op}", c.Operand(1)));
        }

        table.Add("where", c =>
            c.Count == 3 ? c.X.Cast(DataType.Bool).Where(c.Operand(1), c.Operand(2)) : throw c.Unsupported("use nonzero"));
        table.Add("masked_fill", c => c.Tensor(1).Cast(DataType.Bool).Where(c.Operand(2), c.X));

        table.AddView("view_as_complex view_as_real", c => c.X);
        table.AddView("real", c => c.X.IsComplex ? c.X.Gather(0, -1) : c.X);
        table.AddView("imag", c => c.X.Gather(1, -1));
        table.Add("complex", c => Complex(c.X, c.Tensor(1)));
        table.Add("polar", c => Complex(c.X * c.Tensor(1).Op("Cos"), c.X * c.Tensor(1).Op("Sin")));
    }

    /// <summary>Multiplies by an argument such as <c>alpha</c>, unless it is absent or 1.</summary>
    public static Value Scaled(Call call, Value value, int factor) =>
        call[factor] is null or 1L or 1.0 ? value : value * call.Operand(factor);

    public static Value Clamp(Call call, int low, int high)
    {
        // An omitted bound of Clip is the largest finite number, which would replace infinities.
        if (call.Type.IsFloat() && call[low] is not Value && call[high] is not Value)
        {
            return call.Promoted.Op(
                "Clip", call.Optional(low) ?? call.Graph.Scalar(double.NegativeInfinity, call.Type),
                call.Optional(high) ?? call.Graph.Scalar(double.PositiveInfinity, call.Type));
        }

        Value raised = call.Optional(low) is { } minimum ? Formulas.Extreme("Max", call.Promoted, minimum) : call.Promoted;
        return call.Optional(high) is { } maximum ? Formulas.Extreme("Min", raised, maximum) : raised;
    }

    private static Value Real(Value x) => x.Type.IsFloat() ? x : x.Cast(DataType.Float);

    private static Value Truncate(Value x) => x.Type.IsFloat() ? x.Op("Abs").Op("Floor") * x.Op("Sign") : x;

    private static Value Complex(Value real, Value imaginary) => real.Graph.Concat(-1, real.Unsqueeze(-1), imaginary.Unsqueeze(-1));

    private static Value Multiply(Call call)
    {
        (Value a, Value b) = (call.Promoted, call.Operand(1));
        switch (call.X.IsComplex, call[1] is Value { IsComplex: true })
        {
            case (true, true):
                (Value ar, Value ai, Value br, Value bi) = (a.Gather(0, -1), a.Gather(1, -1), b.Gather(0, -1), b.Gather(1, -1));
                return Complex((ar * br) - (ai * bi), (ar * bi) + (ai * br));
            case (true, false):
                return a * b.Unsqueeze(-1);
            case (false, true):
                return a.Unsqueeze(-1) * b;
            default:
                return call.Type == DataType.Bool ? a & b : a * b;
        }
    }

    private static Value Divide(Call call, string? rounding)
    {
        (Value a, Value b) = (call.Promoted, call.Operand(1));
        return rounding switch
        {
            null => a / b,
            "trunc" => Truncate(a / b),
            _ => Formulas.FloorDivide(a, b),
        };
    }

    // An infinite factor times 0 is NaN, except that PyTorch defines 0 * log(y) as 0 unless y is NaN.
    private static Value XLogY(Value x, Value y) => (x.EqualTo(0) & !y.Op("IsNaN")).Where(x.Like(0), x * y.Op("Log"));

    private static Value Round(Value x, double decimals) => decimals >= 0
        ? (x * Math.Pow(10, decimals)).Op("Round") / Math.Pow(10, decimals)
        : (x / Math.Pow(10, -decimals)).Op("Round") * Math.Pow(10, -decimals);

    // PyTorch computes these exponents as roots, which differ from pow for negative infinity and zero.
    private static Value Power(Call call) => call[1] switch
    {
        0.5 => call.Promoted.Op("Sqrt"),
        -0.5 => call.Promoted.Op("Sqrt").Op("Reciprocal"),
        _ => call.Promoted.Op("Pow", call.Operand(1)),
    };

    private static Value NanToNumber(Call call)
    {
        Value x = call.X;
        if (!x.Type.IsFloat()) return x;
        double largest = x.Type == DataType.Double ? double.MaxValue : float.MaxValue;
        Value finite = x.Op("IsInf").Where((x > 0).Where(x.Like(call.Number(2, largest)), x.Like(call.Number(3, -largest))), x);
        return x.Op("IsNaN").Where(x.Like(call.Number(1)), finite);
    }

    // PyTorch's promotion: a floating-point operand wins over an integer, and a tensor with axes over a scalar of the same kind.
    private static Value Compare(Call call, string op)
    {
        DataType type = call.Arguments.Take(2)
            .Select(static argument => argument switch
            {
                Value tensor => (tensor.Type, HasAxes: tensor.Rank > 0 ? 2 : 1),
                double or DynamicNumber { Scalar.Type: DataType.Double } => (Type: DataType.Float, HasAxes: 0),
                _ => (Type: DataType.Int64, HasAxes: 0),
            })
            .MaxBy(static operand => (operand.Type.IsFloat(), operand.HasAxes, operand.Type == DataType.Double)).Type;
        if (!type.IsFloat()) type = DataType.Int64;
        return call.Operand(0, type).Op(op, call.Operand(1, type));
    }
}
