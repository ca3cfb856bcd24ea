namespace Skein.Export.Gradients;

/// <summary>The gradients of elementwise operators. At kinks they take the value that PyTorch takes.</summary>
internal static class ElementwiseRules
{
    public static IReadOnlyDictionary<string, GradientRule> All { get; } = new Dictionary<string, GradientRule>
    {
        ["Identity"] = static (n, _) => n.G,
        ["Cast"] = static (n, _) => n.G,
        ["Add"] = static (n, input) => n.Unbroadcast(n.G, input),
        ["Sub"] = static (n, input) => input == 0 ? n.Unbroadcast(n.G, 0) : -n.Unbroadcast(n.G, 1),
        ["Mul"] = static (n, input) => n.Unbroadcast(n.G * n[1 - input], input),
        ["Div"] = static (n, input) => n.Unbroadcast(input == 0 ? n.G / n[1] : -(n.G * n.Y / n[1]), input),
        ["Pow"] = Pow,
        ["Neg"] = static (n, _) => -n.G,
        ["Abs"] = static (n, _) => n.G * n.X.Op("Sign"),
        // The exponential in a saturated sigmoid overflows, and its zero gradient times infinity would be NaN.
        ["Exp"] = static (n, _) => n.G * n.Y.Op("Min", n.Y.Like(float.MaxValue)),
        ["Log"] = static (n, _) => n.G / n.X,
        ["Sqrt"] = static (n, _) => n.G / (n.Y * 2),
        ["Reciprocal"] = static (n, _) => -(n.G * n.Y * n.Y),
        ["Sin"] = static (n, _) => n.G * n.X.Op("Cos"),
        ["Cos"] = static (n, _) => -(n.G * n.X.Op("Sin")),
        ["Erf"] = static (n, _) => n.G * (-(n.X * n.X)).Op("Exp") * (2 / Math.Sqrt(Math.PI)),
        ["Tanh"] = static (n, _) => n.G * (1 - (n.Y * n.Y)),
        ["Sigmoid"] = static (n, _) => n.G * n.Y * (1 - n.Y),
        ["Softplus"] = static (n, _) => n.G * n.X.Op("Sigmoid"),
        ["Relu"] = static (n, _) => n.G * IsPositive(n.Y),
        ["LeakyRelu"] = static (n, _) => n.G * ((IsPositive(n.X) * (1 - n.Float("alpha", 0.01))) + n.Float("alpha", 0.01)),
        ["Elu"] = Elu,
        ["Gelu"] = Gelu,
        ["Clip"] = Clip,
        ["Max"] = static (n, input) => Extreme(n, input, "Greater"),
        ["Min"] = static (n, input) => Extreme(n, input, "Less"),
        ["Where"] = static (n, input) =>
            n.Unbroadcast(input == 1 ? n.X.Op("Where", n.G, n.G.Like(0)) : n.X.Op("Where", n.G.Like(0), n.G), input),
    };

    private static Value IsPositive(Value value) => value.Mask("Greater", value.Like(0));

    private static Value Pow(Backward n, int input)
    {
        if (input != 0) throw n.Unsupported("for a trained exponent");
        Value exponent = n[1].Cast(DataType.Float);
        return n.Unbroadcast(n.G * exponent * n.X.Op("Pow", exponent - 1), 0);
    }

    private static Value Elu(Backward n, int input)
    {
        Value positive = IsPositive(n.X);
        return n.G * (positive + ((1 - positive) * (n.Y + n.Float("alpha", 1))));
    }

    private static Value Gelu(Backward n, int input)
    {
        Value x = n.X, square = x * x;
        if (n.Text("approximate") != "tanh")
        {
            Value distribution = ((x * Math.Sqrt(0.5)).Op("Erf") + 1) * 0.5;
            return n.G * (distribution + (x * (square * -0.5).Op("Exp") * (1 / Math.Sqrt(2 * Math.PI))));
        }

        const double Cubic = 0.044715;
        double scale = Math.Sqrt(2 / Math.PI);
        Value tanh = (x * ((square * Cubic) + 1) * scale).Op("Tanh");
        return n.G * (tanh + 1 + (x * (1 - (tanh * tanh)) * ((square * (3 * Cubic)) + 1) * scale)) * 0.5;
    }

    private static Value Clip(Backward n, int input) =>
        input == 0 ? n.G * n.X.Mask("Equal", n.Y) : throw n.Unsupported("for a trained bound");

    // A tie splits the gradient evenly.
    private static Value Extreme(Backward n, int input, string comparison) => n.Node.Input.Count == 2
        ? n.Unbroadcast(n.G * (n[input].Mask(comparison, n[1 - input]) + (n[0].Mask("Equal", n[1]) * 0.5)), input)
        : throw n.Unsupported("for more than two inputs");
}
