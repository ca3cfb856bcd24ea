using Skein.Core;

namespace Skein.Hosting.Clusters.Slurm;

/// <summary>A job's line in the output of <c>squeue</c>.</summary>
internal sealed record SlurmQueue(SubmittedJob Job, JobStatus Status, string Comment)
{
    /// <summary>The arguments that list the user's jobs. Fields that may contain the separator come last.</summary>
    public static string[] Arguments { get; } =
    [
        "--noheader", "--me", "--all", "--states=all",
        "--Format=JobID:|,State:|,exit_code:|,RestartCnt:|,SubmitTime:|,Name:|,Reason:|,Comment:|,WorkDir:|",
    ];

    /// <summary>Returns null for a line in another format.</summary>
    public static SlurmQueue? Parse(string line)
    {
        if (line.Split('|', 9) is not [var id, var state, var wait, var restarts, var time, var name, var reason, var comment, var folder])
        {
            return null;
        }

        string log = Path.Combine(folder.TrimEnd('|'), SlurmScript.LogName(name, id));
        var job = new SubmittedJob(SlurmBackend.Name, name, id)
        {
            Details = new Dictionary<string, string> { [SlurmBackend.Log] = log },
            SubmittedAt = DateTimeOffset.TryParse(time, CultureInfo.InvariantCulture, out DateTimeOffset at) ? at : default,
        };
        return new SlurmQueue(job, StatusOf(state, reason, ExitCode(wait)) with { Restarts = Number(restarts) }, comment);
    }

    /// <summary>Returns the status in a line of <c>sacct</c>, such as <c>CANCELLED by 1000|0:15</c>; null for another format.</summary>
    public static JobStatus? ParseAccounting(string line) =>
        line.Split('|') is [var state, var code] ? StatusOf(state.Split(' ')[0], state, ExitCode(code)) : null;

    private static int Number(string text) => int.TryParse(text, CultureInfo.InvariantCulture, out int number) ? number : 0;

    // CODE:SIGNAL, or before Slurm 23.02 a status of wait(2): the code in the second byte, or a signal in the first.
    private static int ExitCode(string text)
    {
        (int code, int signal) = text.Split(':') is [var first, var second]
            ? (Number(first), Number(second))
            : ((Number(text) >> 8) & 0xFF, Number(text) & 0x7F);
        return signal == 0 ? code : 128 + signal;
    }

    private static JobStatus StatusOf(string state, string reason, int code) => state switch
    {
        "COMPLETED" => new(JobState.Succeeded),
        "CANCELLED" => new(JobState.Cancelled),
        "FAILED" when reason is "JobLaunchFailure" =>
            JobStatus.Failed(FailureCause.Environment, "it could not start; do the nodes share this directory?"),
        "FAILED" when code != 0 => new(JobState.Failed) { ExitCode = code },
        "FAILED" => new(JobState.Failed, $"Slurm reports {reason}"),
        "TIMEOUT" => JobStatus.Failed(FailureCause.Limit, "it reached its time limit; raise --time"),
        "OUT_OF_MEMORY" => JobStatus.Failed(FailureCause.Limit, "it ran out of memory; raise --memory"),
        "DEADLINE" => JobStatus.Failed(FailureCause.Limit, $"Slurm reports {state}"),
        "NODE_FAIL" or "BOOT_FAIL" or "PREEMPTED" or "REVOKED" => JobStatus.Failed(FailureCause.Environment, $"Slurm reports {state}"),
        "RUNNING" or "COMPLETING" or "SIGNALING" or "STAGE_OUT" or "RESIZING" => new(JobState.Running),
        "PENDING" => new(JobState.Pending, Explain(reason)),
        _ => new(JobState.Pending, $"Slurm reports {state}"),
    };

    private static string? Explain(string reason) => reason switch
    {
        "None" or "" => null,
        "Resources" => "waiting for free nodes (Resources)",
        "Priority" => "other jobs are ahead in the queue (Priority)",
        "BeginTime" => "waiting for its start time, which Slurm delays after a requeue (BeginTime)",
        "PartitionNodeLimit" or "PartitionConfig" => $"the partition cannot provide the nodes or resources that it requests ({reason})",
        "PartitionTimeLimit" => "--time exceeds the partition's limit (PartitionTimeLimit)",
        _ => reason,
    };
}
