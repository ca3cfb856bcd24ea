namespace Skein.Jobs.Resolving;

/// <summary>
/// Implements <see cref="JobSpec.PauseAt"/>. Unlike a step limit, it leaves the planned steps alone, so schedules are those of the whole
/// run.
/// </summary>
internal sealed class PlannedPause(double fraction) : ITrainerCallback
{
    /// <exception cref="UsageException">The workers have no common step to pause at.</exception>
    public static void Check(ValidatedJob options)
    {
        if (options.Spec.PauseAt is null || options.Strategy.Traits.CanValidate) return;
        throw new UsageException("--pause-at needs workers that synchronize during training, and these do not: remove the option");
    }

    // A run that resumes from the pause's own checkpoint has nothing to save.
    public void OnFitStart(FitContext fit) => OnStepBoundary(fit);

    public void OnStepBoundary(FitContext fit)
    {
        // The tolerance keeps a ninth of 90 steps from becoming 11.
        if (fit.Steps > 0 && fit.Steps < fit.PlannedSteps && fit.Steps >= (fit.PlannedSteps * fraction) - 1e-6) fit.Pause();
    }
}
