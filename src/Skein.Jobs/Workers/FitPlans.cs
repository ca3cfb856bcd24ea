namespace Skein.Jobs.Workers;

/// <summary>Takes the <see cref="StepPlan"/> from a fit as it starts, because the options alone do not determine its length.</summary>
internal static class FitPlans
{
    public static StepPlan Describe(FitContext fit, Worker worker, bool stopsEarly)
    {
        long? steps = fit.Position.TotalSteps - fit.Steps + fit.PlannedSteps;
        int epochs = fit.Epochs;
        if (worker.MaxSteps is { } limit && worker.Options.Data.Rows is > 0 and var rows)
        {
            epochs = (int)Math.Min(epochs, Math.Ceiling((double)limit / worker.Options.Plan.CountBatches(rows)));
        }

        return new(StepPlan.OptimizerStep, steps) { Epochs = epochs, StopsEarly = stopsEarly };
    }

    /// <summary>Returns a network's training plan with the number of steps that its fit has found at its start.</summary>
    public static TrainingPlan CorrectSteps(Worker worker, StepPlan? started)
    {
        TrainingPlan plan = worker.Options.Plan;
        if (started?.Steps is not { } steps || steps == plan.Steps) return plan;
        string reason = worker switch
        {
            { Folds: not null } => "where the validated fits were best",
            { Options.Data.HasRankShards: true } => "for the samples of all workers",
            _ => "the earlier steps had another batch size",
        };
        return plan.WithSteps(steps, reason);
    }

    /// <summary>Says why a fit has ended before its planned steps without being asked to; null if it has not.</summary>
    public static string? ExplainEarlyStop(TrainingReport report, StepPlan? plan, string cause)
    {
        if (plan is not { StopsEarly: true, HasKnownDuration: true } || report.End == FitEnd.Paused) return null;
        if (report.Steps >= plan.Steps) return null;
        string planned = Plural.Count(plan.Steps!.Value, plan.StepName);
        return $"stopped after {report.Steps:N0} of {planned}, because {cause}";
    }

    public static StepPlan Describe(ILearner learner, Worker worker)
    {
        long? steps = learner.PlannedSteps is null || worker.MaxSteps < learner.PlannedSteps ? worker.MaxSteps : learner.PlannedSteps;
        return new(learner.StepName, steps)
        {
            StopsEarly = learner.StopsEarly,
            IsOpenEnded = learner.IsOpenEnded,
            Candidates = learner.Candidates,
        };
    }
}
