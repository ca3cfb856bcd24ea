using System.Diagnostics;
using System.Globalization;
using Skein.Core.Platform;

namespace Skein.Jobs.Tuning.Trials;

/// <summary>Runs trials as child processes that share this machine's cores.</summary>
/// <remarks>
/// <c>OMP_NUM_THREADS</c> overrides the division of the cores. The trials of a killed tuner are killed too, and resume from their last rung
/// or <c>--checkpoint-every</c>.
/// </remarks>
internal sealed class LocalTrials(JobTuner tuner, Study study, JobSpec spec, TuningMetric metric, StudyData data)
    : JobTrials(tuner, study, spec, metric, data)
{
    private const string ThreadsVariable = "OMP_NUM_THREADS";

    private static readonly TimeSpan LockTimeout = TimeSpan.FromMinutes(1), LockInterval = TimeSpan.FromMilliseconds(100);

    protected override async Task<JobEnd> TrainAsync(Trial trial, JobSpec job, bool isInterrupted, CancellationToken cancellationToken)
    {
        // The processes of a tuner that has just been killed may not be gone yet.
        for (long start = Stopwatch.GetTimestamp(); IsLocal(job.RunDirectory!) && RunDirectoryLock.IsHeld(job.RunDirectory!);)
        {
            if (Stopwatch.GetElapsedTime(start) > LockTimeout) throw new IOException($"{job.RunDirectory} is in use by another job");
            await Task.Delay(LockInterval, cancellationToken);
        }

        JobResult result = await Tuner.Runner.RunIsolatedAsync(job, ThreadsOf(job), cancellationToken);
        return result.ExitCode == ExitCodes.Done
            ? new(result.Summary)
            : new(null, result.Failure ?? "skein train was stopped by a signal", FailureCauses.Classify(result.ExitCode, result.Cause));
    }

    private Dictionary<string, string> ThreadsOf(JobSpec job)
    {
        if (Study.Parallel == 1 || Environment.GetEnvironmentVariable(ThreadsVariable) is not null) return [];
        int processes = Study.Parallel * JobResolver.Validate(job).WorldSize;
        return new() { [ThreadsVariable] = PhysicalCores.Divide(processes).ToString(CultureInfo.InvariantCulture) };
    }
}
