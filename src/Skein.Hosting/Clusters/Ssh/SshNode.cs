using System.Globalization;
using System.Runtime.CompilerServices;

namespace Skein.Hosting.Clusters;

/// <summary>How a node's launcher ended.</summary>
/// <param name="Host">The node's host.</param>
/// <param name="ExitCode">Null if the launcher's end was not recorded, or the host cannot be reached.</param>
/// <param name="StopReason">Why it was asked to stop, one of the reasons in <see cref="SshScripts"/>; null if it was not.</param>
internal sealed record NodeEnd(string Host, int? ExitCode, string? StopReason)
{
    /// <summary>Combines the ends of all nodes into the job's final status.</summary>
    /// <param name="ends">The ends.</param>
    /// <param name="isElastic">Whether the job succeeds even if nodes were lost.</param>
    public static JobStatus StatusOf(IReadOnlyList<NodeEnd> ends, bool isElastic)
    {
        int succeeded = ends.Count(static end => end.ExitCode == 0);
        if (succeeded == ends.Count || (isElastic && succeeded > 0)) return new JobStatus(JobState.Succeeded);
        if (ends.Any(static end => end.StopReason == SshScripts.Cancelled)) return new JobStatus(JobState.Cancelled);
        if (ends.FirstOrDefault(static end => end.StopReason == SshScripts.Disconnected) is { } lost)
        {
            return new JobStatus(JobState.Failed, $"the connection to {lost.Host} was lost, which stops a job without --detach");
        }

        if (ends.FirstOrDefault(static end => end.ExitCode is null) is { } gone)
        {
            return new JobStatus(JobState.Failed, $"the launcher on {gone.Host} is gone without an exit code; was the host restarted?");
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

    private static readonly TimeSpan ReconnectionDelay = TimeSpan.FromSeconds(5);

    /// <summary>Returns how the node ended, or null if it is running.</summary>
    /// <exception cref="ClusterException">The host of a detached job is unreachable.</exception>
    public Task<NodeEnd?> GetEndAsync(CancellationToken cancellationToken) => AskAsync(untilEnd: false, cancellationToken);

    /// <exception cref="ClusterException">The host of a detached job stayed unreachable.</exception>
    public async Task<NodeEnd> WaitAsync(CancellationToken cancellationToken)
    {
        for (int failures = 0; ; await Task.Delay(ReconnectionDelay, cancellationToken).ConfigureAwait(false))
        {
            try
            {
                if (await AskAsync(untilEnd: true, cancellationToken).ConfigureAwait(false) is { } end) return end;
            }
            catch (ClusterException) when (++failures < Reconnections)
            {
                // A detached job keeps running meanwhile.
            }
        }
    }

    /// <summary>Yields the launcher's output. After a lost connection to a detached job, it continues at the next line.</summary>
    public async IAsyncEnumerable<string> ReadLogAsync(bool follow, [EnumeratorCancellation] CancellationToken cancellationToken)
    {
        for (long lines = 0, failures = 0; ; await Task.Delay(ReconnectionDelay, cancellationToken).ConfigureAwait(false))
        {
            string script = SshScripts.Log(job, index, lines, follow);
            using ClientProcess process = await client.StartAsync(script, cancellationToken).ConfigureAwait(false);
            await foreach (string line in SshClient.Output(process, cancellationToken).ConfigureAwait(false))
            {
                (lines, failures) = (lines + 1, 0);
                yield return line;
            }

            try
            {
                await client.CheckExitAsync(process, cancellationToken).ConfigureAwait(false);
                yield break;
            }
            catch (ClusterException) when (follow && (!isDetached || ++failures < Reconnections))
            {
                // An attached job ends with its connection, and its status says so.
                if (!isDetached) yield break;
            }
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
        string host = client.Host.Destination;
        try
        {
            TimeSpan timeout = untilEnd ? Timeout.InfiniteTimeSpan : SshClient.Timeout;
            List<string> lines = await client.RunAsync(SshScripts.Status(job, index, untilEnd), timeout, cancellationToken)
                .ConfigureAwait(false);
            if (lines.LastOrDefault()?.Split(' ') is not ["ended", var code, var reason]) return null;
            int? exitCode = int.TryParse(code, CultureInfo.InvariantCulture, out int number) ? number : null;
            return new NodeEnd(host, exitCode, reason is "-" ? null : reason);
        }
        catch (ClusterException) when (untilEnd && !isDetached)
        {
            return new NodeEnd(host, null, SshScripts.Disconnected);
        }
    }
}
