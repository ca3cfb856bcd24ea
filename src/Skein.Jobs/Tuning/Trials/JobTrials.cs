using Skein.Collectives.Files;
using Skein.Core.Runs;

namespace Skein.Jobs.Tuning;

/// <summary>Evaluates trials as <c>skein train</c> jobs, one job per rung. Subclasses decide where a job runs.</summary>
internal abstract class JobTrials(JobTuner tuner, Study study, JobSpec spec, TuningMetric metric)
    : TrialRunner(metric.Name, metric.Maximizes)
{
    private readonly string root = tuner.TrialDirectory ?? study.Directory!;

    public override JobSpec Job => spec;

    protected JobTuner Tuner => tuner;

    protected Study Study => study;

    public override Trial Locate(Trial trial) => trial with { RunDirectory = Below(root, trial) };

    public override async Task<Trial> RunAsync(Trial trial, CancellationToken cancellationToken)
    {
        JobSpec job;
        try
        {
            job = trial.ApplyTo(spec) with
            {
                RunDirectory = trial.RunDirectory,
                CheckpointDirectory = spec.CheckpointDirectory is { } checkpoints ? Below(checkpoints, trial) : null,
                Resume = study.Resume || trial.Values.Count > 0,
                PauseAt = trial.Budget < 1 ? trial.Budget : null,
            };
            job.Validate();
        }
        catch (UsageException error)
        {
            return trial with { State = TrialState.Failed, Failure = error.Message };
        }

        // The job may have ended just before its tuner was killed.
        TrainSummary? summary = study.Resume ? FindSummary(job) : null;
        string? failure = null;
        if (summary is null) (summary, failure) = await TrainAsync(trial, job, cancellationToken);
        if (summary is not null) return Measured(trial with { Steps = summary.Steps }, metric.ValueIn(summary), summary.PausedAt is null);
        failure ??= $"the job ended without writing {RunFiles.Summary}";
        return trial with
        {
            State = failure.Contains(DivergenceGuard.Diverged, StringComparison.Ordinal) ? TrialState.Diverged : TrialState.Failed,
            Failure = failure,
            Steps = Math.Max(trial.Steps, LastStep(trial.RunDirectory!)),
        };
    }

    /// <summary>Runs one job, and returns its summary or else the cause of its failure.</summary>
    protected abstract Task<(TrainSummary? Summary, string? Failure)> TrainAsync(
        Trial trial, JobSpec job, CancellationToken cancellationToken);

    /// <summary>Returns the summary in a job's directory, unless it is that of an earlier rung.</summary>
    protected static TrainSummary? FindSummary(JobSpec job) =>
        IsLocal(job.RunDirectory!) && TrainSummary.Read(job.RunDirectory!) is { } summary
        && (summary.PausedAt ?? job.PauseAt) == job.PauseAt
            ? summary
            : null;

    protected static bool IsLocal(string path) => LocalPath.SchemeOf(path) is null;

    private static string Below(string folder, Trial trial) => IsLocal(folder)
        ? Path.GetFullPath(Path.Combine(folder, RunFiles.Trial(trial.Number)))
        : $"{folder.TrimEnd('/')}/{RunFiles.Trial(trial.Number)}";

    private static long LastStep(string directory)
    {
        string metrics = Path.Combine(directory, RunFiles.Metrics);
        return IsLocal(directory) && File.Exists(metrics) && RunReader.ReadLastSteps(metrics) is [.., { Step: { } step }] ? step : 0;
    }
}
