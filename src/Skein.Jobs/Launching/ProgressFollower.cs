using Skein.Core.Runs;
using Skein.Jobs.RemoteRuns;

namespace Skein.Jobs;

/// <summary>Reports the progress of workers in other processes, from the metrics that rank 0 writes.</summary>
internal static class ProgressFollower
{
    private static readonly TimeSpan Interval = TimeSpan.FromSeconds(0.5);

    /// <summary>Waits for a job that has just started, and reports its latest step at intervals and when it ends.</summary>
    public static async Task FollowAsync(IProgress<JobProgress>? progress, string directory, Task job)
    {
        try
        {
            if (progress is null || RunUrl.Of(directory) is not null) return;
            string path = Path.Combine(directory, RunFiles.Metrics);
            // The file may be an earlier run's.
            DateTime before = File.GetLastWriteTimeUtc(path);
            JobProgress? reported = null;
            for (bool hasEnded = false; !hasEnded;)
            {
                hasEnded = await Task.WhenAny(job, Task.Delay(Interval)) == job;
                if (File.GetLastWriteTimeUtc(path) == before || Read(directory, path) is not { } latest || latest == reported) continue;
                reported = latest;
                progress.Report(latest);
            }
        }
        finally
        {
            await job;
        }
    }

    private static JobProgress? Read(string directory, string path)
    {
        try
        {
            if (RunReader.ReadLastSteps(path) is not [.., var line]) return null;
            var plan = StepPlan.Read(RunReader.ReadObject(directory, RunFiles.Configuration));
            return JobProgress.At(plan, line.Step ?? line.Round ?? 0, line.Loss, line.Epoch);
        }
        catch (IOException)
        {
            // The run is replacing the file.
            return null;
        }
    }
}
