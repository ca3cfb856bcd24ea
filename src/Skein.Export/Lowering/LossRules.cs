namespace Skein.Export.Lowering;

/// <summary>Loss functions, which training graphs need.</summary>
internal static class LossRules
{
    public static void AddTo(OperatorTable table)
    {
        // (input, target, weight, reduction, ignore_index, label_smoothing)
        table.Add("cross_entropy_loss", c => Likelihood(c, c.X.With("LogSoftmax", ("axis", 1)), c.Number(5)));
        table.Add("nll_loss nll_loss_nd", c => Likelihood(c, c.X, smoothing: 0));
        table.Add("mse_loss", c => Reduce(c, Square(Error(c)), 2));
        table.Add("l1_loss", c => Reduce(c, Error(c).Op("Abs"), 2));
        table.Add("huber_loss", c => Reduce(c, Huber(c), 2));
        table.Add("smooth_l1_loss", c => Reduce(c, c.Number(3) == 0 ? Error(c).Op("Abs") : Huber(c) / c.Number(3), 2));
        table.Add("binary_cross_entropy_with_logits", BinaryCrossEntropy);
    }

    private static Value Error(Call call) => call.Promoted - call.Operand(1);

    private static Value Square(Value value) => value * value;

    private static Value Reduce(Call call, Value losses, int reductionArgument) => call.Int(reductionArgument) switch
    {
        0 => losses,
        1 => losses.Reduce("ReduceMean", []),
        _ => losses.Reduce("ReduceSum", []),
    };

    private static Value Likelihood(Call call, Value logarithms, double smoothing)
    {
        if (call.X.Rank < 2 || call.Tensor(1).Type != DataType.Int64) throw call.Unsupported("its target is not a batch of class indices");
        Value isIgnored = call.Tensor(1).EqualTo(call.Int(4)), counted = (!isIgnored).Cast(call.Type);
        Value classes = isIgnored.Where(call.Tensor(1).Like(0), call.Tensor(1));
        Value weights = call.Optional(2) is { } perClass ? perClass.Gather(classes, 0) * counted : counted;
        Value losses = -(call.Graph.Op("GatherElements", [logarithms, classes.Unsqueeze(1)], ("axis", 1)).Squeeze(1) * weights);
        if (smoothing > 0)
        {
            if (call.Optional(2) is { } scale) logarithms *= NormalizationRules.PerChannel(scale, call.X.Rank);
            losses = (losses * (1 - smoothing)) - (logarithms.Reduce("ReduceMean", [1]) * counted * smoothing);
        }

        return call.Int(3) == 1 ? losses.Reduce("ReduceSum", []) / weights.Reduce("ReduceSum", []) : Reduce(call, losses, 3);
    }

    private static Value Huber(Call call)
    {
        (Value error, double delta) = (Error(call), call.Number(3));
        Value size = error.Op("Abs");
        return (size < delta).Where(Square(error) * 0.5, (size - (0.5 * delta)) * delta);
    }

    // (input, target, weight, pos_weight, reduction)
    private static Value BinaryCrossEntropy(Call call)
    {
        Value target = call.Operand(1), positive = call.Optional(3) is { } factor ? target * factor : target;
        Value losses = (positive * (-call.X).Op("Softplus")) + ((1 - target) * call.X.Op("Softplus"));
        return Reduce(call, call.Optional(2) is { } weight ? losses * weight : losses, 4);
    }
}
