using Skein.Training.Telemetry;

namespace Skein.Jobs.Launching;

/// <summary>Reports the progress and the loss gauge of workers in other processes, from the metrics that rank 0 writes.</summary>
internal static class ProgressFollower
{
    private static readonly TimeSpan Interval = TimeSpan.FromSeconds(0.5);

    /// <summary>Waits for a job that has just started, and reports its latest step at intervals and when it ends.</summary>
    public static async Task FollowAsync(HostSettings host, string directory, Task job)
    {
        try
        {
            // The command's workers export their own metrics.
            bool isFollowed = host.Progress is not null || !LibraryBoundary.IsCommand;
            if (!isFollowed || RunUrl.Of(directory) is not null) return;
            TrainingInstruments.Publish();
            using RunGauges gauges = RunGauges.Enter(RunUrl.Show(Path.GetFullPath(directory)));
            string path = Path.Combine(directory, RunFiles.Metrics);
            // The file may be an earlier run's.
            DateTime before = File.GetLastWriteTimeUtc(path);
            JobProgress? reported = null;
            for (bool hasEnded = false; !hasEnded;)
            {
                hasEnded = await Task.WhenAny(job, Task.Delay(Interval)) == job;
                if (File.GetLastWriteTimeUtc(path) == before || Read(directory, path) is not { } latest || latest == reported) continue;
                reported = latest;
                gauges.Set(new(latest.Loss));
                host.Progress?.Report(latest);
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
