using System.Threading.Channels;
using Skein.Core;

namespace Skein.Hosting.Clusters.Ssh;

/// <summary>How a node's launcher ended.</summary>
/// <param name="Host">The node's host.</param>
/// <param name="ExitCode">Null if the launcher's end was not recorded.</param>
/// <param name="StopReason">Why it was asked to stop, one of the reasons in <see cref="SshScripts"/>; null if it was not.</param>
internal sealed record NodeEnd(string Host, int? ExitCode, string? StopReason)
{
    /// <summary>Why nothing is known about the node: its host is unreachable, or has no record of the job. Otherwise null.</summary>
    public string? Problem { get; init; }

    /// <summary>Whether the <see cref="Problem"/> is the connection.</summary>
    public bool IsUnreachable { get; init; }

    /// <summary>Combines the ends of all nodes into the job's final status.</summary>
    /// <param name="ends">The ends.</param>
    /// <param name="isElastic">Whether the job succeeds even if nodes were lost.</param>
    /// <exception cref="ClusterException">No host is reachable.</exception>
    public static JobStatus StatusOf(IReadOnlyList<NodeEnd> ends, bool isElastic)
    {
        NodeEnd first = ends[0];
        if (ends.All(static end => end.IsUnreachable)) throw ClusterException.Temporary(first.Problem!);
        // The launchers of a fixed job end together, so any of them can speak for one that cannot be asked.
        ends = [.. ends.Where(static end => end.Problem is null)];
        int succeeded = ends.Count(static end => end.ExitCode == 0);
        if (succeeded > 0 && (succeeded == ends.Count || isElastic)) return new JobStatus(JobState.Succeeded);
        if (ends.Count == 0 || (isElastic && first.Problem is not null)) return new JobStatus(JobState.Unknown, first.Problem);
        if (ends.Any(static end => end.StopReason == SshScripts.Cancelled)) return new JobStatus(JobState.Cancelled);
        if (ends.FirstOrDefault(static end => end.StopReason == SshScripts.Disconnected) is { } lost)
        {
            return JobStatus.Failed(
                FailureCause.Environment, $"the connection to {lost.Host} was lost, which stops a job without --detach");
        }

        if (ends.FirstOrDefault(static end => end.ExitCode is null) is { } gone)
        {
            return JobStatus.Failed(
                FailureCause.Environment, $"the launcher on {gone.Host} is gone without an exit code; was the host restarted?");
        }

        // The highest code, as with srun: ranks that only lost a peer exit with 1.
        NodeEnd worst = ends.OrderBy(static end => end.StopReason is not null || end.ExitCode == 0)
            .ThenByDescending(static end => end.ExitCode).First();
        return new JobStatus(JobState.Failed) { ExitCode = worst.ExitCode };
    }
}

/// <summary>One node of a submitted job.</summary>
internal sealed class SshNode(SshClient client, SubmittedJob job, int index, bool isDetached)
{
    private const int Reconnections = 10;

    private static readonly Retry Reconnection = new(TimeSpan.FromSeconds(5), TimeSpan.FromSeconds(5));

    private string Host => client.Host.Destination;

    /// <summary>Returns how the node ended, or null if it is running.</summary>
    public async Task<NodeEnd?> GetEndAsync(CancellationToken cancellationToken)
    {
        try
        {
            return await AskAsync(untilEnd: false, cancellationToken).ConfigureAwait(false);
        }
        catch (ClusterException error)
        {
            return Unreachable(error);
        }
    }

    /// <summary>Waits until the node has ended, or its host has stayed unreachable.</summary>
    public async Task<NodeEnd> WaitAsync(CancellationToken cancellationToken)
    {
        try
        {
            // A detached job keeps running without a connection.
            return await Reconnection.RunAsync(
                async () => await AskAsync(untilEnd: true, cancellationToken).ConfigureAwait(false)
                    ?? throw new ClusterException($"host {Host} did not report the end of the job"),
                (error, attempts) => error is ClusterException && isDetached && attempts < Reconnections, cancellationToken)
                .ConfigureAwait(false);
        }
        catch (ClusterException error)
        {
            return isDetached ? Unreachable(error) : new NodeEnd(Host, null, SshScripts.Disconnected);
        }
    }

    /// <summary>Passes on the launcher's output. After a lost connection to a detached job, it continues at the next line.</summary>
    /// <exception cref="ClusterException">The host is unreachable.</exception>
    public async Task CopyLogAsync(bool follow, ChannelWriter<string> lines, CancellationToken cancellationToken)
    {
        long copied = 0;
        int failures = 0;
        try
        {
            await Reconnection.RunAsync(
                CopyAsync, (error, _) => error is ClusterException && follow && isDetached && ++failures < Reconnections, cancellationToken)
                .ConfigureAwait(false);
        }
        catch (ClusterException) when (follow && !isDetached && copied > 0)
        {
            // An attached job ends with its connection, and its status says so.
        }

        async Task<long> CopyAsync()
        {
            string script = SshScripts.Log(job, index, copied, follow);
            using ClientProcess process = await client.StartAsync(script, cancellationToken).ConfigureAwait(false);
            await foreach (string line in process.ReadLinesAsync(cancellationToken).ConfigureAwait(false))
            {
                await lines.WriteAsync(line, cancellationToken).ConfigureAwait(false);
                copied++;
                failures = 0;
            }

            await client.CheckExitAsync(process, cancellationToken).ConfigureAwait(false);
            return copied;
        }
    }

    /// <summary>Stops the launcher with SIGTERM, and waits until it has exited.</summary>
    /// <param name="reason">One of the reasons in <see cref="SshScripts"/>.</param>
    /// <param name="removes">Whether to remove the node's log too.</param>
    /// <param name="cancellationToken">Stops waiting.</param>
    public Task StopAsync(string reason, bool removes, CancellationToken cancellationToken) =>
        // The supervisor bounds the wait: it kills a launcher that outlasts the grace period.
        client.RunAsync(SshScripts.Stop(job, index, reason, removes), Timeout.InfiniteTimeSpan, cancellationToken);

    private async Task<NodeEnd?> AskAsync(bool untilEnd, CancellationToken cancellationToken)
    {
        TimeSpan timeout = untilEnd ? Timeout.InfiniteTimeSpan : SshClient.Timeout;
        List<string> lines = await client.RunAsync(SshScripts.Status(job, index, untilEnd), timeout, cancellationToken)
            .ConfigureAwait(false);
        if (lines is [.., "unknown"]) return new NodeEnd(Host, null, null) { Problem = $"host {Host} has no record of it" };
        if (lines.LastOrDefault()?.Split(' ') is not ["ended", var code, var reason]) return null;
        int? exitCode = int.TryParse(code, CultureInfo.InvariantCulture, out int number) ? number : null;
        return new NodeEnd(Host, exitCode, reason is "-" ? null : reason);
    }

    private NodeEnd Unreachable(ClusterException error) => new(Host, null, null) { Problem = error.Message, IsUnreachable = true };
}
