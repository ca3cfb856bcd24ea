using Skein.Collectives.Membership;

namespace Skein.Hosting.Launching;

/// <summary>
/// Decides whether a node of an elastic job that has got SIGTERM leaves alone, or makes the whole job save and stop. Every such node
/// announces itself in the store, so a cancellation, which signals all of them, leaves too few workers and stops the job.
/// </summary>
/// <remarks>
/// The decision takes one to eight seconds of the preemption's notice period.
/// A node that leaves exits with 75. Without <c>--preemptible</c>, SIGTERM to any launcher saves and stops the whole job, or stops only
/// that node if the program saves no checkpoints.
/// </remarks>
internal sealed class NodeDeparture(NodeRendezvous nodes, LaunchOptions options)
{
    /// <summary>The refusal of a preemptible job that has a fixed size.</summary>
    public const string NeedsElastic = "--preemptible needs --elastic MIN:MAX: without it the job cannot continue on fewer hosts";

    private const string StoppingKey = "launcher/stopping";

    // A cancellation reaches the nodes within this time.
    private static readonly TimeSpan Spread = TimeSpan.FromSeconds(1);

    // Several heartbeats, and a small part of the time that clouds leave to a preempted host.
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(5);
    private static readonly TimeSpan Poll = TimeSpan.FromMilliseconds(250);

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
        if (await FindSuccessorAsync(cancellationToken).ConfigureAwait(false) is not { } successor) return false;
        if (nodes.HostsStore) await nodes.Movable!.MoveToAsync(successor, cancellationToken).ConfigureAwait(false);
        return true;
    }

    /// <summary>Returns a node that lives and stays; null if too few workers do.</summary>
    internal async Task<int?> FindSuccessorAsync(CancellationToken cancellationToken)
    {
        long start = options.Clock.GetTimestamp();
        await nodes.Store.AddAsync(LeavingKey(options.NodeRank), 1, cancellationToken).ConfigureAwait(false);
        Reading? first = null;
        for (TimeSpan pause = TimeSpan.Zero; !await IsStoppingAsync(pause, cancellationToken).ConfigureAwait(false);)
        {
            TimeSpan elapsed = options.Clock.GetElapsedTime(start);
            Reading now = await ReadAsync(cancellationToken).ConfigureAwait(false);
            first ??= now;
            if (nodes.Failure.IsCompleted || now.Staying.Length < options.Elastic!.Least) return null;

            // A node that has just been killed is still listed, but its heartbeats stand still. Those of a worker count as well as those
            // of its launcher, which may be slower than this decision.
            bool HasLauncherBeaten(int node) => now.Beats[node] != first.Beats[node];
            int[] living = Array.FindAll(
                now.Staying, worker => now.Pulses[worker] != first.Pulses[worker] || HasLauncherBeaten(NodeOf(worker)));
            bool areEnough = elapsed >= Spread && living.Length >= options.Elastic.Least;
            // Workers outlive a frozen launcher, which cannot take the store. A healthy one beats within a little more than the spread.
            bool awaitsLauncher = nodes.HostsStore && elapsed < 2 * Spread && !living.Select(NodeOf).Any(HasLauncherBeaten);
            bool mayLeave = areEnough && !awaitsLauncher;
            // A worker that has just joined, or that only waits for the first team, would have to start again from a checkpoint.
            if (mayLeave && await Roster.AnyHoldsStateAsync(nodes.Store, nodes.JobId, living, cancellationToken).ConfigureAwait(false))
            {
                return living.Select(NodeOf).FirstOrDefault(HasLauncherBeaten, NodeOf(living[0]));
            }

            TimeSpan rest = Spread - options.Clock.GetElapsedTime(start);
            pause = rest > Poll ? rest : Poll;
        }

        return null;
    }

    /// <summary>Waits for the news that the whole job stops.</summary>
    private async Task<bool> IsStoppingAsync(TimeSpan pause, CancellationToken cancellationToken)
    {
        string? stopping = await nodes.Store.TryWaitAsync(StoppingKey, pause, cancellationToken).ConfigureAwait(false);
        return Store.ParseCounter(stopping) > 0;
    }

    private async Task<Reading> ReadAsync(CancellationToken cancellationToken)
    {
        int processes = options.Nodes * options.ProcessesPerNode;
        // All at once, because a distant store answers only a few times within the notice period.
        var roster = Roster.ProcessesAsync(nodes.Store, nodes.JobId, cancellationToken);
        Task<string?[][]> reading = Task.WhenAll(
            ReadEachAsync(options.Nodes, LeavingKey),
            ReadEachAsync(options.Nodes, NodeHeartbeats.KeyOf),
            ReadEachAsync(processes, process => HeartbeatRecord.KeyOf(nodes.JobId, process)));
        await Task.WhenAll(roster, reading).ConfigureAwait(false);
        var members = await roster.ConfigureAwait(false);
        string?[][] texts = await reading.ConfigureAwait(false);

        IEnumerable<int> workers = members.Count > 0 ? members.Select(static member => member.Process) : Enumerable.Range(0, processes);
        long[] leaving = Array.ConvertAll(texts[0], Store.ParseCounter);
        return new Reading(
            Staying: [.. workers.Where(worker => worker < processes && leaving[NodeOf(worker)] == 0)],
            Beats: Array.ConvertAll(texts[1], Store.ParseCounter),
            Pulses: Array.ConvertAll(texts[2], static text => HeartbeatRecord.Parse(text)?.Timestamp));

        Task<string?[]> ReadEachAsync(int count, Func<int, string> keyOf) =>
            nodes.Store.ReadAllAsync([.. Enumerable.Range(0, count).Select(keyOf)], cancellationToken);
    }

    private int NodeOf(int worker) => worker / options.ProcessesPerNode;

    /// <param name="Staying">The current generation's workers (before the first, all workers) whose nodes have got no SIGTERM.</param>
    /// <param name="Beats">The latest heartbeat of each launcher.</param>
    /// <param name="Pulses">The latest heartbeat of each worker.</param>
    private sealed record Reading(int[] Staying, long[] Beats, long?[] Pulses);
}
