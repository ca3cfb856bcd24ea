
using Skein.Collectives.Connections;
using Skein.Core.Notices;
using Skein.Core.Wire;

namespace Skein.Collectives.Membership;

/// <summary>
/// The server on rank 0 to which every rank's <see cref="FailureDetector"/> connects. It notices lost ranks, detects ranks that wait in
/// different collectives, and broadcasts failures and state changes to all ranks. Rank 0's own detector receives them through
/// <paramref name="deliver"/>. Thread-safe.
/// </summary>
internal sealed class FailureDetectorHub(int worldSize, Action<FailureDetectorMessage> deliver, TimeProvider clock) : IAsyncDisposable
{
    /// <summary>The time within which a rank must answer a ping, or count as frozen. An oversubscribed host can need seconds.</summary>
    public static readonly TimeSpan PongTimeout = TimeSpan.FromSeconds(5);

    private readonly Lock gate = new();
    private readonly FrameConnection?[] links = new FrameConnection?[worldSize];
    private readonly PeerState[] states = new PeerState[worldSize];

    // The collective in which each rank last waited, for each process group.
    private readonly Dictionary<(int Rank, int Group), WaitReport> waits = [];
    private readonly WaitReport?[] lastReports = new WaitReport?[worldSize];
    private readonly string[] leavingReasons = [.. Enumerable.Repeat("", worldSize)];
    private readonly int[] pongCounts = new int[worldSize];
    private readonly HashSet<int> awaitedPongs = [];
    private readonly TaskCompletionSource allAnswered = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private JobFailure? failure;
    private bool isPinging, disposed;

    /// <summary>The collective in which each rank last reported waiting.</summary>
    public IReadOnlyList<(int Rank, WaitReport? Last)> LastReports
    {
        get
        {
            lock (gate) return [.. lastReports.Select((report, rank) => (rank, report))];
        }
    }

    /// <summary>Returns the handshake payload that a rank sends when it connects.</summary>
    public static byte[] Hello(int rank, int worldSize) => [.. BitConverter.GetBytes(rank), .. BitConverter.GetBytes(worldSize)];

    /// <summary>Serves one rank's connection until it closes. If the rank has not left by then, it is lost.</summary>
    public async Task ServeAsync(PeerStream stream, ReadOnlyMemory<byte> hello)
    {
        await using var link = new FrameConnection(stream, FailureDetectorMessage.MaximumLength);
        if (Admit(link, hello.Span) is not { } rank) return;
        string reason = "its connection closed (the process died or was killed)";
        try
        {
            while (await link.ReceiveAsync().ConfigureAwait(false) is { } content)
            {
                Receive(rank, FailureDetectorMessage.Decode(content, worldSize));
            }
        }
        catch (InvalidDataException error)
        {
            reason = $"it sent a malformed message: {error.Message}";
        }

        lock (gate)
        {
            if (disposed || states[rank] != PeerState.Alive) return;
            if (leavingReasons[rank].Length > 0) reason = $"{reason}, after an error: {leavingReasons[rank]}";
            // The failure comes first, so that a thread that sees the rank as lost can also read the cause.
            Fail(new JobFailure(FailureKind.PeerLost, rank, $"rank {rank} was lost: {reason}"));
            ChangeState(rank, PeerState.Lost);
        }
    }

    /// <summary>Handles a message from any rank, rank 0 included.</summary>
    public void Receive(int rank, FailureDetectorMessage message)
    {
        lock (gate)
        {
            switch (message)
            {
                case FailureDetectorMessage.Failed { Failure: { Kind: FailureKind.Timeout } timeout }:
                    if (failure is null && !isPinging) _ = FailAfterPingingAsync(timeout with { Rank = rank });
                    break;
                case FailureDetectorMessage.Ping:
                    _ = links[rank]?.SendAsync(new FailureDetectorMessage.Pong().Encode());
                    break;
                case FailureDetectorMessage.Pong:
                    pongCounts[rank]++;
                    if (awaitedPongs.Remove(rank) && awaitedPongs.Count == 0) allAnswered.TrySetResult();
                    break;
                case FailureDetectorMessage.Failed { Failure: var reported }:
                    Fail(reported with { Rank = rank });
                    break;
                case FailureDetectorMessage.Waiting { Report: var report }:
                    CheckForMismatch(report with { Rank = rank });
                    break;
                case FailureDetectorMessage.Leaving leaving:
                    leavingReasons[rank] = leaving.Reason;
                    Broadcast(leaving with { Rank = rank });
                    break;
                case FailureDetectorMessage.Goodbye:
                    ChangeState(rank, PeerState.Left);
                    break;
                default:
                    throw new InvalidDataException($"a rank must not send a {message.GetType().Name} message");
            }
        }
    }

    /// <inheritdoc cref="FailureDetector.PingPeers"/>
    public Action PingPeers()
    {
        lock (gate)
        {
            Dictionary<int, int> before = PingRanks().ToDictionary(static rank => rank, rank => pongCounts[rank]);
            return () => DropSilentRanks(before);
        }
    }

    /// <summary>Flushes the queued messages for at most a second, and closes the ranks' connections.</summary>
    public async ValueTask DisposeAsync()
    {
        FrameConnection[] open;
        lock (gate)
        {
            disposed = true;
            open = [.. links.OfType<FrameConnection>()];
        }

        await Task.WhenAll(open.Select(link => link.DisposeAsync().AsTask())).ConfigureAwait(false);
    }

    /// <summary>Validates a rank's handshake. An admitted rank is sent the state changes and the failure that it has missed.</summary>
    /// <returns>The rank; null if it was rejected.</returns>
    private int? Admit(FrameConnection link, ReadOnlySpan<byte> hello)
    {
        var reader = new FrameReader(hello);
        int rank = reader.ReadInt32();
        int peerWorldSize = reader.ReadInt32();
        reader.End();
        lock (gate)
        {
            if (disposed) return null;
            if (FindRejection(rank, peerWorldSize) is { } rejection)
            {
                _ = link.SendAsync(new FailureDetectorMessage.Rejected(rejection).Encode());
                return null;
            }

            links[rank] = link;
            _ = link.SendAsync(new FailureDetectorMessage.Welcome().Encode());
            for (int peer = 0; peer < worldSize; peer++)
            {
                if (states[peer] != PeerState.Alive)
                {
                    _ = link.SendAsync(new FailureDetectorMessage.StateChanged(peer, states[peer]).Encode());
                }
            }

            if (failure is not null) _ = link.SendAsync(new FailureDetectorMessage.Failed(failure).Encode());
            return rank;
        }
    }

    private string? FindRejection(int rank, int peerWorldSize)
    {
        if (peerWorldSize != worldSize)
        {
            return $"rank {rank} was started with WORLD_SIZE={peerWorldSize}, but rank 0 with WORLD_SIZE={worldSize}; "
                + "start all ranks with the same value";
        }

        if (rank <= 0 || rank >= worldSize)
        {
            return $"rank {rank} cannot join: the ranks of this job are 1 to {worldSize - 1}, besides rank 0 itself";
        }

        return links[rank] is null ? null : $"rank {rank} is already connected; two processes were started with RANK={rank}";
    }

    /// <summary>Records a rank's wait, and fails the job if another rank waits in the same call with a different signature.</summary>
    private void CheckForMismatch(WaitReport report)
    {
        waits[(report.Rank, report.Group)] = report;
        lastReports[report.Rank] = report;
        foreach (WaitReport peer in waits.Values)
        {
            if (peer.Group == report.Group && peer.Sequence == report.Sequence
                && !peer.Signature.Span.SequenceEqual(report.Signature.Span))
            {
                Fail(new JobFailure(
                    FailureKind.Mismatch, report.Rank,
                    $"the ranks called different collectives: rank {peer.Rank} called {peer.Description}, "
                    + $"but rank {report.Rank} called {report.Description}; all ranks of a group must make the same calls in "
                    + "the same order"));
                return;
            }
        }
    }

    // The rank that timed out may have waited for a rank that was waiting too. Pinging all ranks finds the one that is really stuck.
    private async Task FailAfterPingingAsync(JobFailure timeout)
    {
        isPinging = true;
        Task deadline = Task.Delay(PongTimeout, clock);
        awaitedPongs.UnionWith(PingRanks());
        await Task.WhenAny(allAnswered.Task, deadline).ConfigureAwait(false);
        lock (gate)
        {
            Fail(awaitedPongs.Count == 0 ? timeout : timeout with
            {
                Message = $"{timeout.Message}; rank {RankList.Format(awaitedPongs)} does not answer: it is frozen, or its host is lost",
            });
        }
    }

    private List<int> PingRanks()
    {
        List<int> pinged = [];
        byte[] ping = new FailureDetectorMessage.Ping().Encode();
        for (int rank = 1; rank < worldSize; rank++)
        {
            if (links[rank] is not { } link || states[rank] != PeerState.Alive) continue;
            pinged.Add(rank);
            _ = link.SendAsync(ping);
        }

        return pinged;
    }

    private void DropSilentRanks(Dictionary<int, int> pongCountsBefore)
    {
        lock (gate)
        {
            foreach ((int rank, int count) in pongCountsBefore)
            {
                if (disposed || pongCounts[rank] > count || states[rank] != PeerState.Alive) continue;
                Fail(new JobFailure(FailureKind.PeerLost, rank, $"rank {rank} was lost: {FailureDetector.NoAnswerReason}"));
                ChangeState(rank, PeerState.Lost);
            }
        }
    }

    // The first failure is the cause; later failures are its consequences.
    private void Fail(JobFailure next)
    {
        if (failure is not null) return;
        failure = next;
        Broadcast(new FailureDetectorMessage.Failed(next));
    }

    private void ChangeState(int rank, PeerState state)
    {
        states[rank] = state;
        Broadcast(new FailureDetectorMessage.StateChanged(rank, state));
    }

    private void Broadcast(FailureDetectorMessage message)
    {
        byte[] frame = message.Encode();
        foreach (FrameConnection? link in links)
        {
            if (link is not null) _ = link.SendAsync(frame);
        }

        deliver(message);
    }
}
