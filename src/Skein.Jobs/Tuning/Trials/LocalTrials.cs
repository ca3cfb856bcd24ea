using System.Diagnostics;
using System.Globalization;
using Skein.Hosting;

namespace Skein.Jobs.Tuning;

/// <summary>Runs trials as child processes that share this machine's cores.</summary>
internal sealed class LocalTrials(JobTuner tuner, Study study, JobSpec spec, TuningMetric metric) : JobTrials(tuner, study, spec, metric)
{
    private const string ThreadsVariable = "OMP_NUM_THREADS";
    private const int MostPreemptions = 10;

    private static readonly TimeSpan SignalDelay = TimeSpan.FromSeconds(5), LockTimeout = TimeSpan.FromMinutes(1);
    private static readonly TimeSpan LockInterval = TimeSpan.FromMilliseconds(100);

    protected override async Task<(TrainSummary? Summary, string? Failure)> TrainAsync(
        Trial trial, JobSpec job, CancellationToken cancellationToken)
    {
        // The processes of a tuner that has just been killed may not be gone yet.
        for (long start = Stopwatch.GetTimestamp(); IsLocal(job.RunDirectory!) && RunDirectoryLock.IsHeld(job.RunDirectory!);)
        {
            if (Stopwatch.GetElapsedTime(start) > LockTimeout) throw new IOException($"{job.RunDirectory} is in use by another job");
            await Task.Delay(LockInterval, cancellationToken);
        }

        for (int preemptions = 0; ; preemptions++)
        {
            JobResult result = await Tuner.Runner.RunIsolatedAsync(job, ThreadsOf(job), cancellationToken);
            if (result.Summary is not null) return (result.Summary, null);
            // Ctrl-C and a batch system's SIGTERM reach the trials too, and possibly first. That is not the trial's failure.
            bool isSignalled = result.ExitCode is ExitCodes.Interrupted or ExitCodes.Terminated or ExitCodes.Saved;
            await Task.Delay(isSignalled ? SignalDelay : TimeSpan.Zero, cancellationToken);
            if (result.ExitCode != ExitCodes.Saved || preemptions == MostPreemptions)
            {
                return (null, result.Failure ?? (isSignalled ? "skein train was interrupted by a signal" : null));
            }

            job = job with { Resume = true };
        }
    }

    private Dictionary<string, string> ThreadsOf(JobSpec job)
    {
        if (Study.Parallel == 1 || Environment.GetEnvironmentVariable(ThreadsVariable) is not null) return [];
        int processes = Study.Parallel * JobResolver.Validate(job).WorldSize;
        return new() { [ThreadsVariable] = Math.Max(1, Environment.ProcessorCount / processes).ToString(CultureInfo.InvariantCulture) };
    }
}
