using System.Diagnostics;
using System.Text;
using Microsoft.Extensions.Logging;
using Skein.Collectives.Recording;
using Skein.Collectives.Rendezvous;

namespace Skein.Collectives;

/// <summary>
/// This process's membership in a job, shared by its process groups: the store, the listener that the other ranks
/// connect to, the failure detector, and what is known of the other ranks. Thread-safe.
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
        (Name, GenerationNumber, Addresses, Processes) = (generation.Name, generation.Number, generation.Addresses, generation.Processes);
        TimeoutTicks = (long)(Options.Timeout.TotalSeconds * Stopwatch.Frequency);
        if (Options.Emulation is { } network) Link = new EmulatedLink(network);
        membership.Listener?.Serve(ConnectionPurpose.Link, acceptor.AcceptAsync);
        if (detector is not null)
        {
            detector.Changed += CancelWhenFailed;
            CancelWhenFailed();
        }

        // In an elastic job files, as logs, have the numbers that processes keep.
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

    /// <summary>Whether <see cref="ProcessGroup.KeepRings"/> has been called.</summary>
    public bool KeepsRings { get; set; }

    /// <summary>The backend of the <see cref="Options"/>, unless all ranks have replaced it before their first tensor.</summary>
    public CollectiveBackend Backend { get => chosenBackend ?? Options.Backend; set => chosenBackend = value; }

    /// <summary>Sets this membership's keys in the store apart from those of others.</summary>
    public string Name { get; }

    /// <summary>The number of the generation that this is a membership in, from 0.</summary>
    public long GenerationNumber { get; }

    /// <summary>The numbers that the ranks' processes were started with, by rank.</summary>
    public IReadOnlyList<int> Processes { get; }

    /// <summary>The job's store; null when the job has one rank.</summary>
    public Store? Store => membership.Store;

    /// <summary>Keeps what this rank has done last.</summary>
    public RecorderFile Recorder { get; }

    /// <summary>The address of each rank, by rank.</summary>
    public RankAddress[] Addresses { get; }

    /// <summary>The line by which this rank's bytes leave, where a slower network is emulated; else null.</summary>
    public EmulatedLink? Link { get; }

    public int Rank => Options.Rank;

    public int WorldSize => Options.WorldSize;

    public long TimeoutTicks { get; }

    /// <summary>Cancelled when the job has failed.</summary>
    public CancellationToken Failed => failed.Token;

    /// <summary>Whether <see cref="ThrowIfFailed"/> would throw.</summary>
    public bool HasFailed => (failure ?? detector?.Failure) is not null;

    /// <summary>Whether the job has failed because a rank is gone.</summary>
    public bool HasLostRank => (failure ?? detector?.Failure) is { Kind: FailureKind.PeerLost };

    /// <summary>Whether this rank is leaving after an error. <see cref="ReasonOf"/> shows that only once the hub has replied.</summary>
    public bool IsLeavingAfterError { get; private set; }

    /// <inheritdoc cref="FailureDetector.HasDivergedRank"/>
    public bool HasDivergedRank => detector?.HasDivergedRank == true;

    /// <summary>Waits for what another rank puts into the store; the error names that rank.</summary>
    /// <exception cref="SkeinException">It did not come in time, or the job failed meanwhile.</exception>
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

    /// <exception cref="SkeinException">The job has failed, here or elsewhere.</exception>
    public void ThrowIfFailed()
    {
        if ((failure ?? detector?.Failure) is { } known) throw known.ToException();
    }

    /// <summary>The error that a rank has said it leaves by, to end a message about it; empty for none.</summary>
    public string ReasonOf(int rank) => detector?.ReasonOf(rank) is { Length: > 0 } reason ? $", after an error: {reason}" : "";

    /// <summary>Tells the other ranks why this one is about to leave; null when it is not.</summary>
    public void ReportLeaving(Exception? error)
    {
        string? reason = error is null ? null : LeavingReason.Of(error, Options.Secret);
        IsLeavingAfterError = error is not null;
        Recorder.Explain(reason);
        detector?.ReportLeaving(reason ?? "", hasDiverged: error is Core.DivergenceException);
    }

    public void ReportWaiting(uint group, in CallSignature signature, string description) => detector?.ReportWaiting(
        new WaitReport(Rank, (int)group, signature.Sequence, signature.Bytes.ToArray(), description));

    /// <summary>Ends the job: every rank's next or waiting call fails, and the flight recorder says why.</summary>
    /// <returns>The error to throw: what ended the job first, as far as is known here.</returns>
    public SkeinException Fail(Exception error)
    {
        JobFailure? known = failure ?? detector?.Failure;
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

        bool first = Interlocked.CompareExchange(ref failure, known, null) is null;
        if (first)
        {
            Recorder.Explain(LeavingReason.Clean(known.Message));
            string? dump = SaveRecorder();
            // Whoever catches the error shows it; this says where to look next.
            Options.Logger.LogInformation("rank {Rank} failed: {Message}; its flight recorder is in {Path}", Rank, known.Message, dump);
        }

        return error is SkeinException skeinError && skeinError.Message == known.Message ? skeinError : known.ToException();
    }

    /// <summary>Ends the job on every rank as the loss of a rank does. A rank that is alone continues.</summary>
    public void Abandon(string reason) => detector?.ReportFailure(FailureKind.PeerLost, reason);

    /// <inheritdoc cref="FailureDetector.PingPeers"/>
    public Action? PingPeers() => detector?.PingPeers();

    /// <summary>Waits briefly for the failure detector to say why a rank was not reached, since it knows who died.</summary>
    /// <returns>What has ended the job; null if nothing has.</returns>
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

    /// <summary>The error for a stream that broke.</summary>
    public SkeinException Unreachable(int rank, string reason, string call)
    {
        if (AwaitFailure(rank) is { } known) return known;
        string what = StateOf(rank) == PeerState.Left ? "left the job" : $"was lost ({reason})";
        return new PeerLostException($"rank {rank} {what} while rank {Rank} needed it in {call}{ReasonOf(rank)}");
    }

    /// <summary>Connects to a rank's listener for a stream of a group.</summary>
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
                // The connection was made, or given up, while the event was under way.
            }
        }
    }

    /// <summary>Hands the connections that other ranks open for this group to <paramref name="adopt"/> from now on.</summary>
    public void AcceptLinks(string group, Action<int, PeerStream> adopt) => acceptor.Serve(QualifyGroupName(group), adopt);

    /// <summary>Ends what was needed for joining. To be called once all ranks are connected: nobody can fail to join any more.</summary>
    public void EndJoining() => membership.EndJoining();

    /// <summary>Says goodbye and closes. Waits, within limits, until all ranks have come this far, unless the job has failed.</summary>
    public async ValueTask DisposeAsync()
    {
        await watchEnd.CancelAsync().ConfigureAwait(false);
        if (detector is not null)
        {
            // Who leaves an elastic job by an error must not wait for the others, who wait for its end to form their next generation.
            bool isCleanShutdown = failure is null && detector.Failure is null && (Options.Elastic is null || ReasonOf(Rank).Length == 0);
            try
            {
                // An exception in a custom loop looks like a normal end, until the peers report that they still needed this rank.
                TimeSpan limit = isCleanShutdown ? Options.Timeout : TimeSpan.FromSeconds(2);
                await detector.LeaveAsync(limit, endsOnFailure: isCleanShutdown && Options.Elastic is not null).ConfigureAwait(false);
            }
            catch (SkeinException error)
            {
                // Of a rank that is frozen or cut off, it is no news.
                LogLevel level = isCleanShutdown ? LogLevel.Warning : LogLevel.Information;
                Options.Logger.Log(level, "rank {Rank} left the job without a clean shutdown of its peers: {Message}", Rank, error.Message);
            }

            await detector.DisposeAsync().ConfigureAwait(false);
        }

        AppDomain.CurrentDomain.UnhandledException -= RecordUnhandledException;
        Recorder.Leave();
        // What an elastic job leaves there is still read by the remaining ranks, and a caller's store may serve other groups.
        if (Store is RedisStore redis && Options is { Elastic: null, Store: null }) await redis.RemoveOwnKeysAsync().ConfigureAwait(false);
        await membership.DisposeAsync().ConfigureAwait(false);
        acceptor.Dispose();
    }

    private async Task ReportJoinFailureAsync()
    {
        try
        {
            byte[] message = await Store!.GetAsync(Generation.CannotJoinKey(Name), Options.Timeout, membership.Joining).ConfigureAwait(false);
            detector!.ReportFailure(FailureKind.Aborted, Encoding.UTF8.GetString(message));
        }
        catch (Exception error) when (error is SkeinException or OperationCanceledException or ObjectDisposedException)
        {
            // All have joined, or the job ended in another way.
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
