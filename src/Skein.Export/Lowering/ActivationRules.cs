namespace Skein.Export.Lowering;

/// <summary>Activation functions and dropout.</summary>
internal static class ActivationRules
{
    public static void AddTo(OperatorTable table)
    {
        table.Add("relu", c => c.Type.IsFloat() ? c.X.Op("Relu") : Formulas.Extreme("Max", c.X, c.X.Like(0)));
        table.Add("relu6", c => c.X.Op("Clip", c.X.Like(0), c.X.Like(6)));
        table.Add("hardtanh", c => ArithmeticRules.Clamp(c, 1, 2));
        table.Add("sigmoid special_expit", c => Formulas.Sigmoid(c.Promoted));
        table.Add("log_sigmoid", c => -(-c.X).Op("Softplus"));
        table.Add("silu", c => c.X * c.X.Op("Sigmoid"));
        table.Add("mish", c => c.X * c.X.Op("Softplus").Op("Tanh"));
        table.Add("gelu", c => c.X.With("Gelu", ("approximate", c[1] ?? "none")));
        table.Add("elu", Elu);
        table.Add("selu", c => c.X.Op("Selu"));
        table.Add("celu", c => c.X.With("Celu", ("alpha", c.Number(1, 1))));
        table.Add("leaky_relu", c => c.X.With("LeakyRelu", ("alpha", c.Number(1))));
        table.Add("rrelu", c => c.Flag(3) ? throw IsRandom(c) : c.X.With("LeakyRelu", ("alpha", (c.Number(1) + c.Number(2)) / 2)));
        table.Add("prelu", c => c.X.Op("PRelu", NormalizationRules.PerChannel(c.Tensor(1), c.X.Rank)));
        table.Add("hardsigmoid", c => c.X.With("HardSigmoid", ("alpha", 1.0 / 6)));
        table.Add("hardswish", c => c.X.Op("HardSwish"));
        table.Add("softplus", Softplus);
        table.Add("hardshrink", c => c.X.With("Shrink", ("lambd", c.Number(1))));
        table.Add("softshrink", c => c.X.With("Shrink", ("lambd", c.Number(1)), ("bias", c.Number(1))));
        table.Add("threshold", c => (c.X <= c.Operand(1)).Where(c.Operand(2), c.X));
        table.Add("logit special_logit", Logit);
        table.Add("glu", Glu);
        table.Add("softmax special_softmax _softmax", c => c.Promoted.With("Softmax", ("axis", c.Axis(1))));
        table.Add("log_softmax special_log_softmax _log_softmax", c => c.Promoted.With("LogSoftmax", ("axis", c.Axis(1))));
        table.AddView("dropout feature_dropout alpha_dropout feature_alpha_dropout", c =>
            c.Flag(2) && c.Number(1) > 0 ? throw IsRandom(c) : c.X);
    }

    public static ExportException IsRandom(Call call) =>
        call.Unsupported("it is random even in evaluation mode, so its export cannot be verified; pass it the module's training flag");

    private static Value Elu(Call call)
    {
        (double alpha, double scale, double inputScale) = (call.Number(1), call.Number(2), call.Number(3));
        Value negative = (call.X * inputScale).With("Elu", ("alpha", alpha));
        return (inputScale == 1 ? negative : (call.X > 0).Where(call.X, negative)) * scale;
    }

    private static Value Softplus(Call call)
    {
        Value scaled = call.X * call.Number(1);
        return (scaled > call.Number(2)).Where(call.X, scaled.Op("Softplus") / call.Number(1));
    }

    private static Value Logit(Call call)
    {
        Value p = call[1] is null ? call.Promoted : call.Promoted.Op("Clip", call.Operand(1), 1 - call.Operand(1));
        return (p / (1 - p)).Op("Log");
    }

    private static Value Glu(Call call)
    {
        Value[] halves = call.Graph.Op("Split", 2, [call.X], ("axis", call.Axis(1)), ("num_outputs", 2));
        return halves[0] * Formulas.Sigmoid(halves[1]);
    }
}
