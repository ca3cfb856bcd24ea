using System.Diagnostics;
using Skein.Core;

namespace Skein.Collectives.Rendezvous;

/// <summary>
/// Liveness and failure propagation of one job: a star through rank 0. A connection that ends without a goodbye is a
/// lost rank; a loss or a reported failure reaches every rank at once. Thread-safe.
/// </summary>
internal sealed class FailureDetector : IAsyncDisposable
{
    /// <summary>The reason for the loss of a rank that has missed a roll call.</summary>
    public const string NoAnswerReason = "it does not answer (the process is frozen, or its host is gone)";

    // The hub first asks every rank whether it runs, and may be slow itself.
    private static readonly TimeSpan HubReplyTimeout = 2 * FailureDetectorHub.PongTimeout;

    private readonly int rank;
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

    /// <summary>Raised on a thread of the pool when <see cref="Failure"/> or the state of a rank has changed.</summary>
    public event Action? Changed;

    /// <summary>The first failure that is known here; null while there is none.</summary>
    public JobFailure? Failure => failure;

    /// <summary>The waits that each rank last reported, on rank 0. Empty on the others.</summary>
    public IReadOnlyList<(int Rank, WaitReport? Last)> LastReports => hub?.LastReports ?? [];

    /// <summary>Rank 0's detector, which the others connect to through <paramref name="listener"/>.</summary>
    public static FailureDetector Host(AuthenticatedListener listener, int worldSize, TimeProvider clock)
    {
        var detector = new FailureDetector(worldSize, clock);
        listener.Serve(ConnectionPurpose.Lifeline, detector.hub!.ServeAsync);
        return detector;
    }

    /// <summary>The failure detector of rank 1 and above.</summary>
    /// <exception cref="RendezvousException">Rank 0 was not reached in time, or it has no place for this rank.</exception>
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

    /// <summary>Returns what is known here of <paramref name="peer"/>. <see cref="Failure"/> is set before a peer is lost.</summary>
    public PeerState StateOf(int peer)
    {
        lock (gate) return states[peer];
    }

    /// <summary>Whether any rank has said that it leaves because its training has diverged.</summary>
    public bool HasDivergedRank { get; private set; }

    /// <summary>The error that a rank has said it leaves by; empty for none.</summary>
    public string ReasonOf(int peer)
    {
        lock (gate) return reasons[peer];
    }

    /// <summary>Tells all ranks why this one is about to leave; with an empty text, that it is not. Never blocks.</summary>
    public void ReportLeaving(string reason, bool hasDiverged) => Send(new FailureDetectorMessage.Leaving(rank, reason, hasDiverged));

    /// <summary>
    /// Ends the job on every rank with this timeout, unless it has failed already. Who waits may wait for one who waits
    /// himself, so the hub first asks everybody and adds who does not answer; blocks for at most ten seconds.
    /// </summary>
    /// <returns>What ended the job.</returns>
    public JobFailure ReportTimeout(string message)
    {
        using var changed = new ManualResetEventSlim();
        Changed += changed.Set;
        var localFailure = new JobFailure(FailureKind.Timeout, rank, message);
        Send(new FailureDetectorMessage.Failed(localFailure));
        long start = Stopwatch.GetTimestamp();
        while (failure is null && HubReplyTimeout - Stopwatch.GetElapsedTime(start) is var rest && rest > TimeSpan.Zero)
        {
            changed.Wait(rest);
            changed.Reset();
        }

        Changed -= changed.Set;
        Apply(new FailureDetectorMessage.Failed(
            localFailure with { Message = $"{message}; rank 0 does not answer: it is frozen, or its host is lost" }));
        return failure!;
    }

    /// <summary>Asks whether the other processes run: rank 0 asks all, and any other rank asks rank 0. Never blocks.</summary>
    /// <returns>The action that declares those lost that have not answered by then.</returns>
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

    /// <summary>Ends the job on every rank with this message, unless it has failed already. Never blocks.</summary>
    public void ReportFailure(FailureKind kind, string message)
    {
        var failed = new FailureDetectorMessage.Failed(new JobFailure(kind, rank, message));
        if (hub is null) Apply(failed);
        Send(failed);
    }

    /// <summary>
    /// Tells the hub where this rank waits. Two ranks that wait in the same call of the same group with different
    /// signatures end the job with a mismatch that names both. Never blocks.
    /// </summary>
    public void ReportWaiting(WaitReport report)
    {
        ArgumentOutOfRangeException.ThrowIfGreaterThan(report.Signature.Length, WaitReport.MaximumSignatureLength);
        Send(new FailureDetectorMessage.Waiting(report));
    }

    /// <summary>
    /// Says goodbye, so that the end of this rank is no loss. Rank 0 then waits until every other rank has left or is
    /// lost, since all of them depend on it; the others until rank 0 has heard them.
    /// </summary>
    /// <exception cref="CollectiveTimeoutException">Names the ranks that did not say goodbye in time.</exception>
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
                awaited = hub is not null
                    ? [.. Enumerable.Range(0, states.Length).Where(peer => states[peer] == PeerState.Alive)]
                    : states[rank] == PeerState.Alive && states[0] != PeerState.Lost ? [0] : [];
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
    /// Sends what was reported, for at most a second, and closes. Without <see cref="LeaveAsync"/> before, this rank is lost to
    /// the others.
    /// </summary>
    public async ValueTask DisposeAsync()
    {
        disposed = true;
        if (hub is not null) await hub.DisposeAsync().ConfigureAwait(false);
        if (uplink is not null) await uplink.DisposeAsync().ConfigureAwait(false);
    }

    private void Send(FailureDetectorMessage message)
    {
        if (hub is not null) hub.Receive(rank, message);
        else _ = uplink!.SendAsync(message.Encode());
    }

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
