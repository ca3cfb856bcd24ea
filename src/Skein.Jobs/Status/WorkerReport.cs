using System.Text.Json;
using Skein.Collectives.Rendezvous;

namespace Skein.Jobs.Status;

/// <summary>
/// What a worker tells its launcher about the run's status. Only the launcher knows whether a failure ends the job, and it outlives a
/// killed worker. Reports are lines of a temporary file, and each rank's last one counts.
/// </summary>
/// <param name="Rank">The worker's launch rank.</param>
/// <param name="Place">The status.</param>
internal sealed record WorkerReport(int Rank, StatusPlace Place)
{
    /// <summary>The variable in which a launcher names the file.</summary>
    public const string Variable = "SKEIN_STATUS_REPORTS";

    /// <summary>The launcher's file; null if this process is no worker of Skein's launcher.</summary>
    public static string? LauncherFile =>
        LauncherEnvironment.HasRank() && Environment.GetEnvironmentVariable(Variable) is { Length: > 0 } path ? path : null;

    /// <summary>Whether this worker's end need not be the job's, as with parameter servers.</summary>
    public bool IsDispensable { get; init; }

    /// <summary>Whether this worker has taken the run directory over, so that the job can no longer be refused.</summary>
    public bool OwnsRun { get; init; }

    public long Step { get; init; }

    public bool IsSaved { get; init; }

    /// <summary>Whether this worker has committed the job's model.</summary>
    public bool IsDone { get; init; }

    /// <summary>Why this worker has not let the job's model replace an earlier one.</summary>
    public string? Rejection { get; init; }

    public string? Error { get; init; }

    /// <summary>Returns each rank's last report.</summary>
    public static WorkerReport[] ReadLast(string path)
    {
        if (!File.Exists(path)) return [];
        var reports = new Dictionary<int, WorkerReport>();
        foreach (string line in File.ReadLines(path))
        {
            try
            {
                if (JsonSerializer.Deserialize(line, StatusJson.Default.WorkerReport) is not { } report) continue;
                // A rank that is started again does not know the verdict.
                string? rejection = report.IsDone ? null : report.Rejection ?? reports.GetValueOrDefault(report.Rank)?.Rejection;
                reports[report.Rank] = report with { Rejection = rejection };
            }
            catch (JsonException)
            {
                // A full disk has cut the line short.
            }
        }

        return [.. reports.Values];
    }

    /// <summary>Returns the run directory or URL; null if it may still hold only an earlier run.</summary>
    public string? FindResumableRun() => OwnsRun || IsSaved ? Place.Url ?? Place.Directory : null;

    /// <summary>Sends this report to the launcher, if there is one.</summary>
    public void Send()
    {
        if (LauncherFile is not { } path) return;
        try
        {
            DurableFile.AppendLine(path, JsonSerializer.Serialize(this, StatusJson.Default.WorkerReport));
        }
        catch (Exception error) when (StatusFile.IsStorageError(error))
        {
            // The launcher then uses this rank's previous report.
        }
    }
}
