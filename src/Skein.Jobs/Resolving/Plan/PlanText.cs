namespace Skein.Jobs.Resolving.Plan;

/// <summary>Describes a <see cref="TrainingPlan"/> for people.</summary>
internal static class PlanText
{
    /// <summary>Returns the values, the reasons if Skein has adjusted any, and the options that repeat the defaults.</summary>
    public static IEnumerable<string> Describe(TrainingPlan plan)
    {
        string rounds = plan.Rounds is { } count ? $" per round; {Plural.Count(count, "round")} of {plan.Strategy}" : "";
        string values = $"{plan.Optimizer} at {DescribeRate(plan)}; {DescribeBatch(plan)}; {DescribeLength(plan)}{rounds}";
        if (plan.Precision is { } precision) values += $"; {precision}";
        if (plan.Backend is { } backend) values += $"; {backend} backend";
        string[] reasons =
        [
            .. from source in plan.Sources
               where source.Value is not (PlanBuilder.Option or PlanBuilder.Default)
               select $"{source.Key.Replace('_', ' ')}: {source.Value}",
        ];
        List<string> lines = [.. TerminalText.Wrap(Label("plan"), values)];
        if (reasons.Length > 0) lines.AddRange(TerminalText.Wrap(Label(""), string.Join("; ", reasons)));
        if (plan.Arguments.Count > 0) lines.AddRange(TerminalText.WrapCommand(Label("as options"), plan.Arguments));
        return lines.Select(LibraryBoundary.ForCaller);
    }

    private static string Label(string name) => $"  {name,-11} ";

    private static string DescribeRate(TrainingPlan plan)
    {
        string warmup = plan.WarmupSteps > 0 ? $", {Plural.Count(plan.WarmupSteps, "warm-up step")}" : "";
        string decay = plan.LrDecay == "none" ? "" : $", {plan.LrDecay} decay";
        return $"learning rate {plan.LearningRate:g3}{warmup}{decay}";
    }

    private static string DescribeBatch(TrainingPlan plan)
    {
        string tokens = plan.TokensPerStep is { } count ? $" ({count:N0} tokens)" : "";
        string accumulation = plan.GradientAccumulation > 1 ? $", {plan.GradientAccumulation:N0} micro-batches per worker" : "";
        return $"batch {plan.BatchSize:N0}{tokens}{accumulation}";
    }

    private static string DescribeLength(TrainingPlan plan)
    {
        string epochs = Plural.Count(plan.EpochLimit, "epoch");
        if (plan.Steps is not { } steps) return epochs;
        bool hasWholeEpochs = plan.Epochs is not null && steps == plan.ScheduledSteps;
        return hasWholeEpochs ? $"{Plural.Count(steps, "step")} in {epochs}" : Plural.Count(steps, "step");
    }
}
