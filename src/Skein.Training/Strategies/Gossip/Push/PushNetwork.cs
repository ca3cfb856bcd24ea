using Skein.Collectives.Connections;
using Skein.Collectives.Membership;
using Skein.Core;

namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>
/// One rank's connections in push gossip, and its view of which peers are alive. A rank can be restarted. Each of its processes has a
/// higher incarnation number than the previous one, and replaces it. Thread-safe.
/// </summary>
/// <remarks>
/// A peer is "lost" if its connection has ended or failed, and "dropped" if rank 0 has evicted it because it stalled or was replaced. The
/// job is "abandoned" once this rank has given up on it, for example because rank 0's messages have stopped arriving.
/// </remarks>
internal sealed class PushNetwork(RankMembership member) : IAsyncDisposable
{
    private static readonly TimeSpan MaxConnectTime = TimeSpan.FromSeconds(10);
    private static readonly TimeSpan MaxSleep = TimeSpan.FromMilliseconds(100);

    private readonly Lock gate = new();
    private readonly SortedSet<int> dropped = [];
    private readonly bool[] lost = new bool[member.Options.WorldSize];
    private readonly long[] incarnations = new long[member.Options.WorldSize];
    private readonly string[] reasons = new string[member.Options.WorldSize];
    private readonly EmulatedLink? emulatedLink = member.Options.Emulation is { } network ? new EmulatedLink(network) : null;
    private volatile string? abandonReason;

    /// <summary>Raised on an arbitrary thread when a peer is found to be lost.</summary>
    public event Action<int>? PeerLost;

    public RankMembership Membership => member;

    public ProcessGroupOptions Options => member.Options;

    public int Rank => Options.Rank;

    public int WorldSize => Options.WorldSize;

    /// <summary>This process's incarnation number: 0 at first, and higher after each restart of the rank.</summary>
    public long Incarnation => member.Number;

    public bool IsAbandoned => abandonReason is not null;

    /// <summary>Fails this rank's current and future waits, so that it can save alone.</summary>
    public void Abandon(string reason) => abandonReason = reason;

    /// <exception cref="PeerLostException">The job is abandoned.</exception>
    public void ThrowIfAbandoned()
    {
        if (abandonReason is { } reason) throw new PeerLostException(reason);
    }

    /// <summary>Waits a short while for a signal. The caller then checks its condition and its deadline again.</summary>
    /// <exception cref="PeerLostException">The job is abandoned.</exception>
    public void WaitBriefly(SemaphoreSlim signal)
    {
        ThrowIfAbandoned();
        signal.Wait(MaxSleep);
    }

    /// <inheritdoc cref="WaitBriefly(SemaphoreSlim)"/>
    public void WaitBriefly(Task signal)
    {
        ThrowIfAbandoned();
        Task.WaitAny([signal], MaxSleep);
    }

    /// <summary>Passes all future incoming connections of one purpose to <paramref name="handler"/>.</summary>
    /// <param name="purpose">
    /// A <see cref="ConnectionPurpose"/>: Gossip for pushes, Lifeline for collectives through rank 0, or Data for broadcasts.
    /// </param>
    /// <param name="handler">Serves one connection of a peer's incarnation to its end, and owns the stream.</param>
    public void Accept(byte purpose, Func<int, long, PeerStream, Task> handler) =>
        member.Serve(purpose, (peer, incarnation, stream) => handler(peer, incarnation, ApplyEmulation(stream)));

    /// <summary>
    /// Connects to a peer. A Lifeline connection waits for rank 0 for the job's full timeout, and others for at most 10 s.
    /// </summary>
    /// <returns>The connection, and the incarnation of the process that accepted it.</returns>
    /// <exception cref="SkeinException">The peer could not be reached.</exception>
    public async Task<(PeerStream Stream, long Incarnation)> ConnectAsync(int peer, byte purpose, CancellationToken cancellationToken)
    {
        TimeSpan limit = purpose == ConnectionPurpose.Lifeline || Options.Timeout < MaxConnectTime ? Options.Timeout : MaxConnectTime;
        (PeerStream stream, long incarnation) =
            await member.ConnectStreamAsync(peer, purpose, limit, cancellationToken).ConfigureAwait(false)
            ?? throw new RendezvousException($"rank {Rank} cannot join: rank {peer} has already exited and training is over");
        return (ApplyEmulation(stream), incarnation);
    }

    public bool IsLost(int peer)
    {
        lock (gate) return lost[peer];
    }

    /// <summary>Returns the latest known incarnation of a peer; 0 if none is known.</summary>
    public long IncarnationOf(int peer)
    {
        lock (gate) return incarnations[peer];
    }

    /// <summary>Records the error with which a peer may soon exit. An empty reason clears it.</summary>
    public void RecordLeavingReason(int peer, string reason)
    {
        lock (gate) reasons[peer] = LeavingReason.Clean(reason);
    }

    /// <summary>Returns a peer's recorded error, as a suffix for a message about its loss. Empty if there is none.</summary>
    public string ReasonOf(int peer)
    {
        lock (gate) return string.IsNullOrEmpty(reasons[peer]) ? "" : $", after an error: {reasons[peer]}";
    }

    /// <summary>Records that a process is lost, unless that is already known or a newer process has replaced it.</summary>
    public void MarkLost(int peer, long incarnation)
    {
        lock (gate)
        {
            if (incarnation < incarnations[peer] || lost[peer]) return;
            incarnations[peer] = incarnation;
            lost[peer] = true;
        }

        PeerLost?.Invoke(peer);
    }

    /// <summary>Records that a peer was evicted. Its process may never exit by itself, so disposal reports it to the launcher.</summary>
    public void MarkDropped(int peer)
    {
        lock (gate) dropped.Add(peer);
    }

    /// <summary>Records that a process is alive, because it has connected or rank 0 has announced it.</summary>
    /// <returns>False if a newer process has replaced it, or it has been dropped.</returns>
    public bool MarkAlive(int peer, long incarnation)
    {
        lock (gate)
        {
            if (incarnation < incarnations[peer]) return false;
            if (incarnation == incarnations[peer] && dropped.Contains(peer)) return false;
            if (incarnation > incarnations[peer]) reasons[peer] = "";
            dropped.Remove(peer);
            incarnations[peer] = incarnation;
            lost[peer] = false;
            return true;
        }
    }

    public async ValueTask DisposeAsync()
    {
        lock (gate)
        {
            if (dropped.Count > 0) WorkerEvents.Report(WorkerEventKind.DroppedRanks, string.Join(' ', dropped));
        }

        // This tells ranks that restart after the end of training not to wait for rank 0.
        if (Rank == 0) await member.LeaveAsync().ConfigureAwait(false);
        await member.DisposeAsync().ConfigureAwait(false);
    }

    private PeerStream ApplyEmulation(PeerStream stream) => emulatedLink?.Carry(stream) ?? stream;
}
