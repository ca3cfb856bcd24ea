using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Core;

namespace Skein.Training;

/// <summary>
/// The connections between one peer and the others, and the knowledge of who is lost. A rank may be started again: a later process, its
/// incarnation, takes the place of those before. Thread-safe.
/// </summary>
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

    /// <summary>Raised on some thread when a peer was found to be lost.</summary>
    public event Action<int>? PeerLost;

    public ProcessGroupOptions Options => member.Options;

    public int Rank => Options.Rank;

    public int WorldSize => Options.WorldSize;

    /// <summary>The number of this process among those of its rank: from 0, and higher each time that the rank was started again.</summary>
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

    /// <summary>From now on connections for a purpose go to <paramref name="handler"/>.</summary>
    /// <param name="purpose">A <see cref="ConnectionPurpose"/>: Gossip to push, Lifeline to meet, Data to fetch a broadcast.</param>
    /// <param name="handler">Serves one connection of a peer's incarnation to its end, and owns the stream.</param>
    public void Accept(byte purpose, Func<int, long, PeerStream, Task> handler) =>
        member.Serve(purpose, (peer, incarnation, stream) => handler(peer, incarnation, ApplyEmulation(stream)));

    /// <summary>Connects to a peer that has joined, or for a meeting waits for rank 0 as long as any wait may take.</summary>
    /// <returns>The connection, and which process of that rank it goes to.</returns>
    /// <exception cref="SkeinException">It was not reached.</exception>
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

    /// <summary>The latest process of a rank that this peer has heard of; 0 when it has not of any.</summary>
    public long IncarnationOf(int peer)
    {
        lock (gate) return incarnations[peer];
    }

    /// <summary>Takes note of the error that a peer may leave by; none when it is empty.</summary>
    public void RecordLeavingReason(int peer, string reason)
    {
        lock (gate) reasons[peer] = LeavingReason.Clean(reason);
    }

    /// <summary>That error, to end a message about the peer's loss.</summary>
    public string ReasonOf(int peer)
    {
        lock (gate) return string.IsNullOrEmpty(reasons[peer]) ? "" : $", after an error: {reasons[peer]}";
    }

    /// <summary>One process of a rank is lost, which is nothing new when a later one has taken its place.</summary>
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

    /// <summary>Records that a peer has been given up, whose process may never end by itself.</summary>
    public void MarkDropped(int peer)
    {
        lock (gate) dropped.Add(peer);
    }

    /// <summary>A peer spoke, or rank 0 said that it is there.</summary>
    /// <returns>False when a later process has taken its place, or it has been dropped.</returns>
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

        // Who comes back after rank 0 has ended need not wait for it.
        if (Rank == 0) await member.LeaveAsync().ConfigureAwait(false);
        await member.DisposeAsync().ConfigureAwait(false);
    }

    private PeerStream ApplyEmulation(PeerStream stream) => emulatedLink?.Carry(stream) ?? stream;
}
