using Skein.Collectives;
using Skein.Collectives.Rendezvous;

namespace Skein.Hosting;

/// <summary>
/// Decides whether a node of an elastic job that has got SIGTERM leaves alone, or makes the whole job save and stop. Every such node
/// announces itself in the store, so a cancellation, which signals all of them, leaves too few workers and stops the job.
/// </summary>
/// <remarks>The decision takes one to eight seconds of the preemption's notice period.</remarks>
internal sealed class NodeDeparture(NodeRendezvous nodes, LaunchOptions options)
{
    /// <summary>The refusal of a preemptible job that has a fixed size.</summary>
    public const string NeedsElastic = "--preemptible needs --elastic MIN:MAX: without it the job cannot continue on fewer hosts";

    private const string StoppingKey = "launcher/stopping";

    // A cancellation reaches the nodes within this time.
    private static readonly TimeSpan Spread = TimeSpan.FromSeconds(1);

    // Several heartbeats, and a small part of the time that clouds leave to a preempted host.
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(5);
    private static readonly TimeSpan Poll = TimeSpan.FromMilliseconds(100);

    /// <summary>Returns the key of the counter that a node raises when it has got SIGTERM.</summary>
    public static string LeavingKey(int node) => $"launcher/leaving/{node}";

    /// <summary>
    /// Returns whether at least the minimum of workers live on other nodes and stay. If so, a store on this node moves to one of them.
    /// Takes eight seconds at most.
    /// </summary>
    public async Task<bool> TryLeaveAsync()
    {
        if (options.Elastic is null || options.Nodes == 1) return false;
        bool endsStore = nodes.HostsStore && nodes.Movable is null;
        if (!endsStore && await TryAsync(HandOverAsync, Patience).ConfigureAwait(false)) return true;
        // A node that left now would take its workers out of the checkpoint.
        await TryAsync(async token => await nodes.Store.AddAsync(StoppingKey, 1, token).ConfigureAwait(false) > 0, Spread)
            .ConfigureAwait(false);
        return false;
    }

    private async Task<bool> TryAsync(Func<CancellationToken, Task<bool>> ask, TimeSpan patience)
    {
        using var limit = new CancellationTokenSource(patience, options.Clock);
        try
        {
            return await ask(limit.Token).ConfigureAwait(false);
        }
        catch (Exception error) when (error is SkeinException or OperationCanceledException or ObjectDisposedException)
        {
            return false;
        }
    }

    private async Task<bool> HandOverAsync(CancellationToken cancellationToken)
    {
        if (await FindStayingNodesAsync(cancellationToken).ConfigureAwait(false) is not [int successor, ..]) return false;
        if (nodes.HostsStore) await nodes.Movable!.MoveToAsync(successor, cancellationToken).ConfigureAwait(false);
        return true;
    }

    /// <summary>Returns the node of each worker that lives and stays; none if they are too few.</summary>
    private async Task<int[]> FindStayingNodesAsync(CancellationToken cancellationToken)
    {
        long start = options.Clock.GetTimestamp();
        await nodes.Store.AddAsync(LeavingKey(options.NodeRank), 1, cancellationToken).ConfigureAwait(false);
        long[] firstBeats = await ReadCountersAsync(NodeRendezvous.BeatOf, cancellationToken).ConfigureAwait(false);
        while (true)
        {
            bool hasWaited = options.Clock.GetElapsedTime(start) >= Spread;
            long[] beats = await ReadCountersAsync(NodeRendezvous.BeatOf, cancellationToken).ConfigureAwait(false);
            long[] leaving = await ReadCountersAsync(LeavingKey, cancellationToken).ConfigureAwait(false);
            int[] workers = await FindNodesOfWorkersAsync(cancellationToken).ConfigureAwait(false);
            bool isStopping = await nodes.Store.AddAsync(StoppingKey, 0, cancellationToken).ConfigureAwait(false) > 0;

            int[] staying = Array.FindAll(workers, node => leaving[node] == 0);
            if (isStopping || nodes.Failure.IsCompleted || staying.Length < options.Elastic!.Least) return [];
            // A node that has just been killed is still listed, but its heartbeat stands still.
            int[] living = Array.FindAll(staying, node => beats[node] != firstBeats[node]);
            bool areEnough = hasWaited && living.Length >= options.Elastic.Least;
            if (areEnough && await HoldStateAsync(living, cancellationToken).ConfigureAwait(false)) return living;
            await Task.Delay(Poll, cancellationToken).ConfigureAwait(false);
        }
    }

    /// <summary>Returns the node of each worker of the current generation; before the first one, of every worker.</summary>
    private async Task<int[]> FindNodesOfWorkersAsync(CancellationToken cancellationToken)
    {
        var members = await Roster.ProcessesAsync(nodes.Store, nodes.JobId, cancellationToken).ConfigureAwait(false);
        IEnumerable<int> processes = members.Count > 0
            ? members.Select(static member => member.Process)
            : Enumerable.Range(0, options.Nodes * options.ProcessesPerNode);
        return [.. processes.Select(process => process / options.ProcessesPerNode).Where(node => node < options.Nodes)];
    }

    // A worker that has just joined, or that only waits for the first team, would have to start again from a checkpoint.
    private async Task<bool> HoldStateAsync(int[] staying, CancellationToken cancellationToken)
    {
        var members = await Roster.ProcessesAsync(nodes.Store, nodes.JobId, cancellationToken).ConfigureAwait(false);
        foreach ((int process, _) in members.Where(member => staying.Contains(member.Process / options.ProcessesPerNode)))
        {
            if (await Roster.HoldsStateAsync(nodes.Store, nodes.JobId, process, cancellationToken).ConfigureAwait(false)) return true;
        }

        return members.Count == 0;
    }

    private Task<long[]> ReadCountersAsync(Func<int, string> keyOf, CancellationToken cancellationToken) =>
        Task.WhenAll(Enumerable.Range(0, options.Nodes).Select(node => nodes.Store.AddAsync(keyOf(node), 0, cancellationToken)));
}
