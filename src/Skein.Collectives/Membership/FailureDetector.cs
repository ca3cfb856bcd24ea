using Skein.Collectives.Connections;
using Skein.Core;
using Skein.Core.Notices;

namespace Skein.Collectives.Membership;

/// <summary>
/// Detects lost ranks, and propagates a job's first failure to every rank at once, so that no rank hangs in a collective. Each rank keeps
/// one connection to rank 0, which hosts the <see cref="FailureDetectorHub"/>. A rank whose connection closes without a <c>Goodbye</c>
/// message is lost. Thread-safe.
/// </summary>
internal sealed class FailureDetector : IAsyncDisposable
{
    /// <summary>The reason for the loss of a rank that has not answered a ping.</summary>
    public const string NoAnswerReason = "it does not answer (the process is frozen, or its host is gone)";

    // After a timeout, the hub first pings every rank, and may itself be slow.
    private static readonly TimeSpan HubReplyTimeout = 2 * FailureDetectorHub.PongTimeout;

    private readonly int rank;

    // Rank 0 has the hub. Every other rank has the uplink, its connection to the hub.
    private readonly FailureDetectorHub? hub;
    private readonly FrameConnection? uplink;
    private readonly Lock gate = new();
    private readonly PeerState[] states;
    private readonly string[] reasons;
    private readonly Signal change = new();
    private volatile JobFailure? failure;
    private volatile bool disposed;
    private int hubPongs;

    private FailureDetector(int rank, int worldSize, FrameConnection? uplink)
    {
        this.rank = rank;
        this.uplink = uplink;
        states = new PeerState[worldSize];
        reasons = [.. Enumerable.Repeat("", worldSize)];
    }

    private FailureDetector(int worldSize, TimeProvider clock)
        : this(rank: 0, worldSize, uplink: null) => hub = new FailureDetectorHub(worldSize, Apply, clock);

    /// <summary>Raised on a thread-pool thread when <see cref="Failure"/> or the state of a rank has changed.</summary>
    public event Action? Changed;

    /// <summary>The first failure that this rank knows of; null while there is none.</summary>
    public JobFailure? Failure => failure;

    /// <summary>On rank 0, the collective in which each rank last reported waiting. Empty on the other ranks.</summary>
    public IReadOnlyList<(int Rank, WaitReport? Last)> LastReports => hub?.LastReports ?? [];

    /// <summary>Creates rank 0's detector, which accepts the other ranks through <paramref name="listener"/>.</summary>
    public static FailureDetector Host(AuthenticatedListener listener, int worldSize, TimeProvider clock)
    {
        var detector = new FailureDetector(worldSize, clock);
        listener.Serve(ConnectionPurpose.Lifeline, detector.hub!.ServeAsync);
        return detector;
    }

    /// <summary>Creates the detector of any other rank, and connects it to rank 0.</summary>
    /// <exception cref="RendezvousException">Rank 0 was not reached in time, or it rejected this rank.</exception>
    /// <exception cref="JobAuthenticationException">The secrets differ.</exception>
    public static async Task<FailureDetector> ConnectAsync(
        string host, int port, int rank, int worldSize, JobSecret secret, TimeSpan timeout, CancellationToken cancellationToken = default)
    {
        PeerStream stream;
        try
        {
            stream = await AuthenticatedConnection.ConnectStreamAsync(
                host, port, secret, ConnectionPurpose.Lifeline, FailureDetectorHub.Hello(rank, worldSize), timeout,
                cancellationToken).ConfigureAwait(false);
        }
        catch (RendezvousException error)
        {
            throw new RendezvousException($"rank {rank} waited for rank 0 to admit it to the job: {error.Message}", error);
        }

        var uplink = new FrameConnection(stream, FailureDetectorMessage.MaximumLength);
        try
        {
            byte[]? content = await uplink.ReceiveAsync(cancellationToken).WaitAsync(timeout, cancellationToken).ConfigureAwait(false);
            switch (content is null ? null : FailureDetectorMessage.Decode(content, worldSize))
            {
                case FailureDetectorMessage.Welcome:
                    var detector = new FailureDetector(rank, worldSize, uplink);
                    _ = Task.Run(detector.ReceiveAsync, CancellationToken.None);
                    return detector;
                case FailureDetectorMessage.Rejected rejected:
                    throw new RendezvousException(rejected.Reason);
                default:
                    throw new RendezvousException(
                        $"rank 0 at {AuthenticatedConnection.Name(host, port)} closed the connection of rank {rank} before the "
                        + "job began; see its output");
            }
        }
        catch (Exception error)
        {
            await uplink.DisposeAsync().ConfigureAwait(false);
            if (error is not (TimeoutException or InvalidDataException)) throw;
            throw new RendezvousException(
                $"rank 0 at {AuthenticatedConnection.Name(host, port)} did not admit rank {rank} within "
                + $"{timeout.TotalSeconds:0.###} s: {error.Message}", error);
        }
    }

    /// <summary>Returns the last known state of <paramref name="peer"/>. <see cref="Failure"/> is set before a peer is lost.</summary>
    public PeerState StateOf(int peer)
    {
        lock (gate) return states[peer];
    }

    /// <summary>Whether any rank has reported that it is leaving because its training has diverged.</summary>
    public bool HasDivergedRank { get; private set; }

    /// <summary>Returns the error that a rank reported as its reason for leaving; empty for none.</summary>
    public string ReasonOf(int peer)
    {
        lock (gate) return reasons[peer];
    }

    /// <summary>Tells all ranks why this rank is about to leave. An empty reason withdraws an earlier one. Never blocks.</summary>
    public void ReportLeaving(string reason, bool hasDiverged) => Send(new FailureDetectorMessage.Leaving(rank, reason, hasDiverged));

    /// <summary>
    /// Fails the job on every rank with this timeout, unless it has already failed. The awaited rank may itself be waiting for another, so
    /// the hub first pings all ranks, and adds those that do not answer to the message. Blocks for at most ten seconds.
    /// </summary>
    /// <returns>The job's first failure.</returns>
    public JobFailure ReportTimeout(string message)
    {
        using var changed = new ManualResetEventSlim();
        Changed += changed.Set;
        var localFailure = new JobFailure(FailureKind.Timeout, rank, message);
        Send(new FailureDetectorMessage.Failed(localFailure));
        long start = Stopwatch.GetTimestamp();
        while (failure is null)
        {
            TimeSpan remaining = HubReplyTimeout - Stopwatch.GetElapsedTime(start);
            if (remaining <= TimeSpan.Zero) break;
            changed.Wait(remaining);
            changed.Reset();
        }

        // The first failure wins, so this one applies only if the hub has not replied.
        Changed -= changed.Set;
        Apply(new FailureDetectorMessage.Failed(
            localFailure with { Message = $"{message}; rank 0 does not answer: it is frozen, or its host is lost" }));
        return failure!;
    }

    /// <summary>Checks that the other processes still run: rank 0 pings all ranks, and any other rank pings rank 0. Never blocks.</summary>
    /// <returns>An action to call later, which declares the ranks lost that have not answered by then.</returns>
    public Action PingPeers()
    {
        if (hub is not null) return hub.PingPeers();
        int before = Volatile.Read(ref hubPongs);
        Send(new FailureDetectorMessage.Ping());
        return () =>
        {
            if (Volatile.Read(ref hubPongs) == before) ReportHubLost(NoAnswerReason);
        };
    }

    /// <summary>Fails the job on every rank with this message, unless it has failed already. Never blocks.</summary>
    public void ReportFailure(FailureKind kind, string message)
    {
        var failed = new FailureDetectorMessage.Failed(new JobFailure(kind, rank, message));
        if (hub is null) Apply(failed);
        Send(failed);
    }

    /// <summary>
    /// Tells the hub in which collective this rank waits. If two ranks wait in the same call of the same group with different signatures,
    /// the job fails with a mismatch that names both. Never blocks.
    /// </summary>
    public void ReportWaiting(WaitReport report)
    {
        ArgumentOutOfRangeException.ThrowIfGreaterThan(report.Signature.Length, WaitReport.MaximumSignatureLength);
        Send(new FailureDetectorMessage.Waiting(report));
    }

    /// <summary>
    /// Sends <c>Goodbye</c>, so that this rank's exit is not treated as a failure. Rank 0 then waits until every other rank has left or is
    /// lost, because all of them depend on it. The other ranks wait until rank 0 has acknowledged their message.
    /// </summary>
    /// <exception cref="CollectiveTimeoutException">Names the ranks that did not leave in time.</exception>
    public async Task LeaveAsync(TimeSpan timeout, bool endsOnFailure = false)
    {
        Send(new FailureDetectorMessage.Goodbye());
        using var limit = new CancellationTokenSource(timeout);
        while (true)
        {
            Task next;
            int[] awaited;
            lock (gate)
            {
                next = change.Next;
                awaited = FindRanksAwaitedAtShutdown();
            }

            if (awaited.Length == 0 || (endsOnFailure && failure is not null)) return;
            try
            {
                await next.WaitAsync(limit.Token).ConfigureAwait(false);
            }
            catch (OperationCanceledException)
            {
                throw new CollectiveTimeoutException(hub is not null
                    ? $"rank 0 waited {timeout.TotalSeconds:0.###} s at the end of the job for the shutdown of rank "
                        + RankList.Format(awaited)
                    : $"rank {rank} waited {timeout.TotalSeconds:0.###} s at the end of the job for rank 0 to confirm the shutdown");
            }
        }
    }

    /// <summary>
    /// Flushes the queued messages for at most a second, and closes the connections. Unless <see cref="LeaveAsync"/> was called, the other
    /// ranks see this rank as lost.
    /// </summary>
    public async ValueTask DisposeAsync()
    {
        disposed = true;
        if (hub is not null) await hub.DisposeAsync().ConfigureAwait(false);
        if (uplink is not null) await uplink.DisposeAsync().ConfigureAwait(false);
    }

    private int[] FindRanksAwaitedAtShutdown()
    {
        if (hub is not null) return [.. Enumerable.Range(0, states.Length).Where(peer => states[peer] == PeerState.Alive)];
        bool awaitsAcknowledgement = states[rank] == PeerState.Alive && states[0] != PeerState.Lost;
        return awaitsAcknowledgement ? [0] : [];
    }

    private void Send(FailureDetectorMessage message)
    {
        if (hub is not null) hub.Receive(rank, message);
        else _ = uplink!.SendAsync(message.Encode());
    }

    /// <summary>Handles the hub's messages until the connection to rank 0 closes.</summary>
    private async Task ReceiveAsync()
    {
        string reason = "its connection closed (the process died or was killed)";
        try
        {
            while (await uplink!.ReceiveAsync().ConfigureAwait(false) is { } content)
            {
                FailureDetectorMessage message = FailureDetectorMessage.Decode(content, states.Length);
                if (message is FailureDetectorMessage.Ping) Send(new FailureDetectorMessage.Pong());
                else if (message is FailureDetectorMessage.Pong) Interlocked.Increment(ref hubPongs);
                else Apply(message);
            }
        }
        catch (InvalidDataException error)
        {
            reason = $"it sent a malformed message: {error.Message}";
        }

        ReportHubLost(reason);
    }

    private void ReportHubLost(string reason)
    {
        if (disposed || StateOf(rank) == PeerState.Left) return;
        if (ReasonOf(0) is { Length: > 0 } known) reason = $"{reason}, after an error: {known}";
        Apply(new FailureDetectorMessage.Failed(new JobFailure(FailureKind.PeerLost, 0, $"rank 0 was lost: {reason}")));
        Apply(new FailureDetectorMessage.StateChanged(0, PeerState.Lost));
    }

    /// <summary>Updates this rank's view of the job from a message, and raises <see cref="Changed"/>.</summary>
    private void Apply(FailureDetectorMessage message)
    {
        lock (gate)
        {
            switch (message)
            {
                case FailureDetectorMessage.StateChanged changed:
                    states[changed.Rank] = changed.State;
                    break;
                case FailureDetectorMessage.Leaving leaving:
                    reasons[leaving.Rank] = leaving.Reason;
                    HasDivergedRank |= leaving.HasDiverged;
                    break;
                case FailureDetectorMessage.Failed { Failure: var first } when failure is null:
                    failure = first;
                    break;
                default:
                    return;
            }

            change.Set();
        }

        ThreadPool.UnsafeQueueUserWorkItem(static detector => detector.Changed?.Invoke(), this, preferLocal: false);
    }
}
