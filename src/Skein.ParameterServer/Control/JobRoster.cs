using Skein.Collectives;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;

namespace Skein.ParameterServer.Control;

/// <summary>
/// Tracks in the rendezvous store which workers and servers of a parameter-server job have joined or exited. Workers and servers are
/// numbered separately. If a join races with an exit report, the first write wins. Thread-safe.
/// </summary>
/// <remarks>
/// The coordinator registers its members, and learns here which processes exited before joining. Workers do not register themselves,
/// because one could then be in the store but unknown to the coordinator. The coordinator detects failures of running members itself, when
/// their gRPC streams break. It never reuses a worker number, because servers use that number to recognize duplicate pushes. Without a
/// launcher to host the store, the coordinator keeps it in its own memory.
/// </remarks>
/// <param name="store">The job's store.</param>
/// <param name="jobId">The job's name.</param>
internal sealed class JobRoster(Store store, string jobId)
{
    // The coordinator ends the wait for members that do not come.
    private static readonly TimeSpan Forever = TimeSpan.FromDays(24);

    private string Workers => $"{jobId}/workers";

    private string Servers => $"{jobId}/servers";

    /// <summary>
    /// Reports that a worker exited before joining, so that the job does not wait for it. Has no effect if it has joined.
    /// </summary>
    /// <param name="worker">Its number, from 0.</param>
    /// <param name="how">How the process exited, phrased to follow its name in a message.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    public Task ReportWorkerGoneAsync(int worker, string how, CancellationToken cancellationToken = default) =>
        Roster.ReportGoneAsync(store, Workers, worker, how, cancellationToken);

    /// <summary>
    /// Reports that a server exited before joining, so that the job does not wait for it. Has no effect if it has joined.
    /// </summary>
    /// <param name="server">Its number, from 0.</param>
    /// <param name="how">How the process exited, phrased to follow its name in a message.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    public Task ReportServerGoneAsync(int server, string how, CancellationToken cancellationToken = default) =>
        Roster.ReportGoneAsync(store, Servers, server, how, cancellationToken);

    /// <summary>Enters a process that has registered.</summary>
    /// <returns>Null; or how the process with that number had ended, as its launcher has said before.</returns>
    internal Task<string?> EnterAsync(Registration registration, int number) => Roster.EnterAsync(
        store, registration is ServerRegistration ? Servers : Workers, number,
        $"process {registration.ProcessId} on {registration.HostName}");

    /// <summary>Waits for the members that a job begins with, and tells of each whose process has ended before it joined.</summary>
    internal Task WatchAsync(
        CoordinatorOptions options, Action<int, string> workerGone, Action<int, string> serverGone, CancellationToken cancellationToken) =>
        Task.WhenAll(
        [
            .. Enumerable.Range(0, options.Workers).Select(worker => WatchAsync(Workers, worker, workerGone, cancellationToken)),
            .. Enumerable.Range(0, options.Servers * options.Replicas)
                .Select(server => WatchAsync(Servers, server, serverGone, cancellationToken)),
        ]);

    private async Task WatchAsync(string role, int number, Action<int, string> gone, CancellationToken cancellationToken)
    {
        try
        {
            string? how = await Roster.AwaitAsync(store, role, number, Forever, cancellationToken).ConfigureAwait(false);
            if (how is not null) gone(number, how);
        }
        catch (Exception error) when (error is SkeinException or OperationCanceledException or ObjectDisposedException)
        {
            // The job has ended, or its launcher, of which nothing more can be heard then.
        }
    }
}
