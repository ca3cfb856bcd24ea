using Microsoft.Extensions.Logging;
using Skein.Collectives.Connections;
using Skein.Collectives.Recording;
using Skein.Collectives.Stores;
using Skein.Core;

namespace Skein.Collectives.Membership;

/// <summary>
/// The communication state that all process groups of one rank share: the rendezvous store, the addresses of the other ranks, the listener
/// that they connect to, the failure detector and the flight recorder. It lasts for one generation (a period with one fixed set of ranks),
/// so an elastic job creates a new one whenever its ranks change. Thread-safe.
/// </summary>
internal sealed partial class Communicator : IAsyncDisposable
{
    private readonly RankMembership membership;
    private readonly FailureDetector? detector;
    private readonly LinkAcceptor acceptor = new();
    private readonly CancellationTokenSource failed = new();
    private JobFailure? failure;
    private CollectiveBackend? chosenBackend;

    private Communicator(RankMembership membership, Generation generation, FailureDetector? detector)
    {
        this.membership = membership;
        this.detector = detector;
        Name = generation.Name;
        GenerationNumber = generation.Number;
        Addresses = generation.Addresses;
        Processes = generation.Processes;
        TimeoutTicks = (long)(Options.Timeout.TotalSeconds * Stopwatch.Frequency);
        if (Options.Emulation is { } network) Link = new EmulatedLink(network);
        membership.Listener?.Serve(ConnectionPurpose.Link, acceptor.AcceptAsync);
        if (detector is not null)
        {
            detector.Changed += CancelWhenFailed;
            CancelWhenFailed();
        }

        // Like the logs, the file is named after the process's number, which stays the same when an elastic job's ranks change.
        Recorder = RecorderFile.Open(
            Options.FlightRecorderDirectory, Processes[Rank], WorldSize, Environment.MachineName, Options.Restarts > 0, Options.Logger,
            Options.StagesFlightRecorder);
        AppDomain.CurrentDomain.UnhandledException += RecordUnhandledException;
        membership.QuitSignal.Serve(() =>
        {
            if (SaveRecorder() is { } path) Options.Logger.LogWarning("rank {Rank} wrote its flight recorder to {Path}", Rank, path);
        });
    }

    public ProcessGroupOptions Options => membership.Options;

    /// <summary>The backend of the <see cref="Options"/>, unless all ranks have switched to NCCL after a trial.</summary>
    public CollectiveBackend Backend { get => chosenBackend ?? Options.Backend; set => chosenBackend = value; }

    /// <summary>The prefix of this generation's keys in the store.</summary>
    public string Name { get; }

    /// <summary>The zero-based number of this generation.</summary>
    public long GenerationNumber { get; }

    /// <summary>The launcher's number of each rank's process, by rank.</summary>
    public IReadOnlyList<int> Processes { get; }

    /// <summary>The job's store; null when the job has one rank.</summary>
    public Store? Store => membership.Store;

    /// <summary>The flight recorder, which holds this rank's most recent collectives.</summary>
    public RecorderFile Recorder { get; }

    /// <summary>The address of each rank, by rank.</summary>
    public RankAddress[] Addresses { get; }

    /// <summary>The throttled link through which this rank sends if a slow network is emulated; otherwise null.</summary>
    public EmulatedLink? Link { get; }

    public int Rank => Options.Rank;

    public int WorldSize => Options.WorldSize;

    /// <summary>The job's timeout in <see cref="Stopwatch"/> ticks.</summary>
    public long TimeoutTicks { get; }

    /// <summary>Cancelled when the job has failed.</summary>
    public CancellationToken Failed => failed.Token;

    /// <summary>Whether <see cref="ThrowIfFailed"/> would throw.</summary>
    public bool HasFailed => KnownFailure is not null;

    /// <summary>Whether the job has failed because a rank is gone.</summary>
    public bool HasLostRank => KnownFailure is { Kind: FailureKind.PeerLost };

    /// <summary>
    /// Whether this rank is leaving after an error. <see cref="ReasonOf"/> shows that only once rank 0 has broadcast the reason.
    /// </summary>
    public bool IsLeavingAfterError { get; private set; }

    /// <inheritdoc cref="FailureDetector.HasDivergedRank"/>
    public bool HasDivergedRank => detector?.HasDivergedRank == true;

    private JobFailure? KnownFailure => failure ?? detector?.Failure;

    /// <summary>Waits for a key that <paramref name="rank"/> writes to the store. A timeout's error names that rank.</summary>
    /// <exception cref="SkeinException">The key was not written in time, or the job failed meanwhile.</exception>
    public async Task<byte[]> GetAsync(string key, int rank)
    {
        try
        {
            return await Store!.GetAsync(key, Options.Timeout, failed.Token).ConfigureAwait(false);
        }
        catch (CollectiveTimeoutException error)
        {
            throw membership.CreateJoinTimeoutError(rank, error);
        }
        catch (OperationCanceledException)
        {
            ThrowIfFailed();
            throw;
        }
    }

    public PeerState StateOf(int rank) => detector?.StateOf(rank) ?? PeerState.Alive;

    /// <exception cref="SkeinException">The job has failed on this rank or another.</exception>
    public void ThrowIfFailed()
    {
        if (KnownFailure is { } known) throw known.ToException();
    }

    /// <summary>Returns a message suffix with the error that a rank reported as its reason for leaving; empty for none.</summary>
    public string ReasonOf(int rank) => detector?.ReasonOf(rank) is { Length: > 0 } reason ? $", after an error: {reason}" : "";

    /// <summary>Tells the other ranks why this rank is about to leave. Null withdraws an earlier reason.</summary>
    public void ReportLeaving(Exception? error)
    {
        string? reason = error is null ? null : LeavingReason.Of(error, Options.Secret);
        IsLeavingAfterError = error is not null;
        Recorder.Explain(reason);
        detector?.ReportLeaving(reason ?? "", hasDiverged: error is DivergenceException);
    }

    /// <summary>Tells rank 0 in which collective this rank is waiting, so that it can detect mismatched calls.</summary>
    public void ReportWaiting(uint group, in CallSignature signature, string description) => detector?.ReportWaiting(
        new WaitReport(Rank, (int)group, signature.Sequence, signature.Bytes.ToArray(), description));

    /// <summary>Fails the job: every rank's pending or next collective throws, and the flight recorder saves the reason.</summary>
    /// <returns>The exception to throw, which describes the first failure that this rank knows of.</returns>
    public SkeinException Fail(Exception error)
    {
        JobFailure? known = KnownFailure;
        if (known is null)
        {
            var kind = error switch
            {
                PeerLostException => FailureKind.PeerLost,
                CollectiveMismatchException => FailureKind.Mismatch,
                CollectiveTimeoutException => FailureKind.Timeout,
                _ => FailureKind.Aborted,
            };
            known = new JobFailure(kind, Rank, error.Message);
            if (kind == FailureKind.Timeout && detector is not null) known = detector.ReportTimeout(error.Message);
            else detector?.ReportFailure(kind, error.Message);
        }

        bool isFirstFailure = Interlocked.CompareExchange(ref failure, known, null) is null;
        if (isFirstFailure)
        {
            Recorder.Explain(LeavingReason.Clean(known.Message));
            string? path = SaveRecorder();
            // The caller reports the error. This line only points to the flight recorder.
            Options.Logger.LogInformation("rank {Rank} failed: {Message}; its flight recorder is in {Path}", Rank, known.Message, path);
        }

        return error is SkeinException skeinError && skeinError.Message == known.Message ? skeinError : known.ToException();
    }

    /// <summary>Fails the job on every rank as if a rank were lost. A job with one rank continues.</summary>
    public void Abandon(string reason) => detector?.ReportFailure(FailureKind.PeerLost, reason);

    /// <inheritdoc cref="FailureDetector.PingPeers"/>
    public Action? PingPeers() => detector?.PingPeers();

    /// <summary>
    /// Waits up to half a second for the failure detector to explain why a rank is unreachable, because it knows which rank died first.
    /// </summary>
    /// <returns>The job's failure; null if it has not failed.</returns>
    public SkeinException? AwaitFailure(int rank)
    {
        if (detector is null) return null;
        long deadline = Stopwatch.GetTimestamp() + (Stopwatch.Frequency / 2);
        using var changed = new ManualResetEventSlim();
        detector.Changed += changed.Set;
        while (detector.Failure is null && detector.StateOf(rank) == PeerState.Alive && Stopwatch.GetTimestamp() < deadline)
        {
            changed.Wait(20);
            changed.Reset();
        }

        detector.Changed -= changed.Set;
        return detector.Failure?.ToException();
    }

    /// <summary>Returns the exception for a broken connection to a rank.</summary>
    public SkeinException Unreachable(int rank, string reason, string call)
    {
        if (AwaitFailure(rank) is { } known) return known;
        string what = StateOf(rank) == PeerState.Left ? "left the job" : $"was lost ({reason})";
        return new PeerLostException($"rank {rank} {what} while rank {Rank} needed it in {call}{ReasonOf(rank)}");
    }

    /// <summary>Opens a connection to another rank, for a process group's collectives.</summary>
    public PeerStream OpenLink(string group, int from, int toGlobalRank, TimeSpan timeout) =>
        OpenLinkAsync(group, from, toGlobalRank, timeout).Block();

    /// <inheritdoc cref="OpenLink"/>
    public async Task<PeerStream> OpenLinkAsync(string group, int from, int toGlobalRank, TimeSpan timeout)
    {
        RankAddress address = Addresses[toGlobalRank];
        byte[] hello = LinkAcceptor.Hello(QualifyGroupName(group), from);
        // A rank that is gone refuses every attempt: no need to try until the timeout.
        using var gone = CancellationTokenSource.CreateLinkedTokenSource(failed.Token);
        detector!.Changed += CancelWhenGone;
        try
        {
            CancelWhenGone();
            PeerStream stream = await AuthenticatedConnection.ConnectStreamAsync(
                membership.Node.Route(address.Host), address.Port, Options.Secret!, ConnectionPurpose.Link, hello, timeout, gone.Token)
                .ConfigureAwait(false);
            // The socket behind an emulated link knows nothing of that link's speed.
            if (Link is null) Recorder.Watch(Processes[toGlobalRank], stream.Socket);
            return stream;
        }
        catch (Exception error) when (error is RendezvousException or OperationCanceledException && !DescriptorGuard.IsShortage(error))
        {
            throw Unreachable(toGlobalRank, error.Message, $"connecting for group {group}");
        }
        finally
        {
            detector.Changed -= CancelWhenGone;
        }

        void CancelWhenGone()
        {
            if (StateOf(toGlobalRank) == PeerState.Alive) return;
            try
            {
                gone.Cancel();
            }
            catch (ObjectDisposedException)
            {
                // The attempt finished while this event was being raised.
            }
        }
    }

    /// <summary>Passes the connections that other ranks open for this group to <paramref name="adopt"/> from now on.</summary>
    public void AcceptLinks(string group, Action<int, PeerStream> adopt) => acceptor.Serve(QualifyGroupName(group), adopt);

    /// <summary>Stops the background work that lets other ranks join. Call it once all ranks are connected.</summary>
    public void EndJoining() => membership.EndJoining();

    /// <summary>
    /// Leaves the job and closes all connections. Unless the job has failed, it waits up to the timeout for the other ranks to leave too.
    /// </summary>
    public async ValueTask DisposeAsync()
    {
        await watchEnd.CancelAsync().ConfigureAwait(false);
        if (detector is not null)
        {
            // A rank that leaves an elastic job after an error must not wait for the others: they wait for its exit to form their next
            // generation.
            bool isCleanShutdown = !HasFailed && (Options.Elastic is null || ReasonOf(Rank).Length == 0);
            try
            {
                // An exception in a custom loop looks like a normal end, until the peers report that they still needed this rank.
                TimeSpan limit = isCleanShutdown ? Options.Timeout : TimeSpan.FromSeconds(2);
                await detector.LeaveAsync(limit, endsOnFailure: isCleanShutdown && Options.Elastic is not null).ConfigureAwait(false);
            }
            catch (SkeinException error)
            {
                // After a failure, a missing shutdown is expected, and deserves no warning.
                LogLevel level = isCleanShutdown ? LogLevel.Warning : LogLevel.Information;
                Options.Logger.Log(level, "rank {Rank} left the job without a clean shutdown of its peers: {Message}", Rank, error.Message);
            }

            await detector.DisposeAsync().ConfigureAwait(false);
        }

        AppDomain.CurrentDomain.UnhandledException -= RecordUnhandledException;
        Recorder.Leave();
        // The remaining ranks of an elastic job still read its keys, and a store that the caller supplied may serve other groups.
        if (Store is RedisStore redis && Options is { Elastic: null, Store: null })
        {
            await redis.RemoveLocalKeysAsync().ConfigureAwait(false);
        }

        await membership.DisposeAsync().ConfigureAwait(false);
        acceptor.Dispose();
    }

    /// <summary>On rank 0, fails the job if a rank reports through the store that it cannot join.</summary>
    private async Task ReportJoinFailureAsync()
    {
        try
        {
            string key = Generation.CannotJoinKey(Name);
            byte[] message = await Store!.GetAsync(key, Options.Timeout, membership.Joining).ConfigureAwait(false);
            detector!.ReportFailure(FailureKind.Aborted, Encoding.UTF8.GetString(message));
        }
        catch (Exception error) when (error is SkeinException or OperationCanceledException or ObjectDisposedException)
        {
            // All ranks have joined, or the job ended in another way.
        }
    }

    // A rank that has missed the end of its generation may reach a listener of the next one, at the same port.
    private string QualifyGroupName(string group) => GenerationNumber == 0 ? group : $"{GenerationNumber}/{group}";

    private void CancelWhenFailed()
    {
        if (detector!.Failure is not null) failed.Cancel();
    }

    private void RecordUnhandledException(object? sender, UnhandledExceptionEventArgs failure)
    {
        if (failure.ExceptionObject is Exception error and not SkeinException) Recorder.Explain(LeavingReason.Of(error, Options.Secret));
    }

    private string? SaveRecorder()
    {
        try
        {
            return Options.DiscardsFlightRecorder ? null : Recorder.Save();
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            Options.Logger.LogWarning("rank {Rank} cannot write its flight recorder: {Message}", Rank, error.Message);
            return null;
        }
    }
}
