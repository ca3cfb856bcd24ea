using System.Text.Json.Nodes;
using Skein.Hosting.Clusters;

namespace Skein.Cli.Clusters;

/// <summary>Formats submitted jobs for <c>skein submit</c> and <c>skein jobs</c>.</summary>
internal static class JobReport
{
    /// <summary>Returns the JSON of a job; a null status is the state <c>unknown</c>.</summary>
    public static JsonObject Of(SubmittedJob job, JobStatus? status) => new()
    {
        ["name"] = job.Name,
        ["backend"] = job.Backend,
        ["id"] = job.Id,
        ["state"] = status?.State.ToString().ToLowerInvariant() ?? "unknown",
        ["exit_code"] = status?.ExitCode,
        ["restarts"] = status?.Restarts,
        ["reason"] = status?.Reason,
        ["submitted_at"] = job.SubmittedAt,
    };

    /// <summary>Returns the status as the predicate of a sentence about the job.</summary>
    public static string Ending(JobStatus status) => status.State switch
    {
        JobState.Cancelled => $"was {status}",
        JobState.Pending or JobState.Running or JobState.Unknown => $"is {status}",
        _ => $"{status}",
    };
}
