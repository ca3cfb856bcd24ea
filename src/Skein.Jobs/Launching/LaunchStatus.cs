using Skein.Core;
using Skein.Hosting.Launching;
using Skein.Jobs.Status;

namespace Skein.Jobs.Launching;

/// <summary>Launches a program, and records in <c>status.json</c> that its workers' training has saved or failed.</summary>
internal static class LaunchStatus
{
    /// <inheritdoc cref="Launcher.RunAsync(LaunchOptions, CancellationToken)"/>
    public static async Task<LaunchOutcome> LaunchAsync(LaunchOptions launch, CancellationToken cancellationToken)
    {
        string path = Path.Combine(Path.GetTempPath(), $"skein-status-{Guid.NewGuid():N}.jsonl");
        launch = launch with { Environment = new Dictionary<string, string>(launch.Environment) { [WorkerReport.Variable] = path } };
        CreatePrivately(path);
        try
        {
            LaunchOutcome outcome = await Launcher.RunAsync(launch, cancellationToken);
            WorkerReport[] reports = WorkerReport.ReadLast(path);
            // An elastic launch counts as done once any worker has finished.
            if (outcome.ExitCode == ExitCodes.Done && Array.Find(reports, static report => report.Rejection is not null) is { } judge)
            {
                outcome = outcome with { ExitCode = ExitCodes.Failed, Failure = judge.Rejection, Cause = FailureCause.Job };
            }

            Record(launch, outcome, reports);
            return outcome with
            {
                ResumableRun = reports.MaxBy(static report => (report.OwnsRun, report.IsSaved))?.FindResumableRun(),
                HasStoredModel = reports.Any(static report => report.IsDone),
            };
        }
        catch (Exception error) when (error is LaunchException or IOException)
        {
            // Such as a lost node that was never replaced.
            Record(launch, new(ExitCodes.Failed, null, error.Message), WorkerReport.ReadLast(path));
            throw;
        }
        finally
        {
            if (File.Exists(path)) File.Delete(path);
        }
    }

    /// <summary>Records how a launch has ended, unless the job has succeeded, was refused, or continues on other nodes.</summary>
    internal static void Record(LaunchOptions launch, LaunchOutcome outcome, WorkerReport[] reports)
    {
        if (outcome.ExitCode == ExitCodes.Done || reports.Length == 0) return;
        var file = new StatusFile(reports.MaxBy(static report => report.OwnsRun)!.Place);
        long? saved = reports.Max(static report => report.IsSaved ? report.Step : (long?)null);
        if (outcome.IsStopped && saved is { } step)
        {
            file.Save(step);
            return;
        }

        // A preempted node that has not saved leaves the job to the others, or to its replacement.
        bool? endsJob = launch.Nodes == 1 ? true : outcome.EndsJob;
        if (outcome.ExitCode == ExitCodes.Saved || endsJob == false) return;
        WorkerReport? failed = reports.FirstOrDefault(report => report.Rank == outcome.FailedRank);
        // A worker that ends without a word was killed or has crashed, which is no refusal.
        bool wasKilled = failed is { Error: null, IsDispensable: false };
        bool hasBegun = reports.Any(static report => report.OwnsRun);
        string message = failed?.Error is { } error ? $"{outcome.Failure}: {error}" : outcome.Failure ?? StatusFile.Interrupted;
        file.Fail(reports.Max(static report => report.Step), message, hasBegun || wasKilled, onlyIfSilent: endsJob is null);
    }

    // Reports quote errors, which may quote the user's data.
    private static void CreatePrivately(string path)
    {
        try
        {
            DurableFile.Write(path, static _ => { }, ownerOnly: true);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // The job can run without a temporary folder, and its workers then send no reports.
        }
    }
}
