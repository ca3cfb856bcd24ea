using Skein.Collectives.Primitives;
using Skein.Training.Elastic;
using Skein.Training.Loop;
using Skein.Training.Reports;
using Skein.Training.Strategies;

namespace Skein.Jobs.Workers;

/// <summary>
/// Keeps all ranks in touch while some of them wait: for the team that fits a network, and for rank 0 to commit the model. Heartbeats on a
/// separate process group carry the waiting ranks' signals to the fit and its outcome back, and keep the waiting ranks from timing out.
/// </summary>
internal sealed class FitWatch : IAsyncDisposable
{
    private static readonly TimeSpan BetweenHeartbeats = TimeSpan.FromSeconds(0.1);

    private readonly CancellationTokenSource anyStop;
    private readonly SemaphoreSlim changed = new(0);
    private readonly TaskCompletionSource fitEnded = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private Task<Status[]> heartbeats = Task.FromResult<Status[]>([]);
    private ProcessGroup? group;
    private volatile Status local = new(Stage.Fitting);

    private FitWatch(CancellationToken cancellationToken) =>
        anyStop = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);

    // From Paused on, a stage ends the heartbeats of all ranks.
    private enum Stage { Fitting, Waiting, Scoring, Done, Paused, Cancelled, Refused, Failed }

    /// <summary>Stops the fit, once this rank or a waiting one has been cancelled.</summary>
    public CancellationToken Token => anyStop.Token;

    /// <summary>Whether a rank is lost. A fit on one rank would not notice that, and must pause while its state is whole.</summary>
    public bool HasLostRank => heartbeats.IsFaulted;

    /// <summary>Returns a watch without heartbeats, for ranks that all work together.</summary>
    public static FitWatch CreateIdle(CancellationToken cancellationToken) => new(cancellationToken);

    /// <summary>Starts the heartbeats. Collective.</summary>
    public static async Task<FitWatch> StartAsync(Worker worker, FitControl control, bool isWaiting, CancellationToken cancellationToken)
    {
        if (worker.Group is not { WorldSize: > 1 } everyone) return CreateIdle(cancellationToken);
        ProcessGroup? group = await everyone.SplitAsync(0, everyone.Rank);
        var watch = new FitWatch(cancellationToken) { group = group, local = new(isWaiting ? Stage.Waiting : Stage.Fitting) };
        watch.heartbeats = Task.Factory.StartNew(
            () => watch.Beat(control, worker.Generations, cancellationToken),
            CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
        return watch;
    }

    /// <summary>Tells the waiting ranks that the job has been accepted, and has taken over its run directory.</summary>
    public void Begin() => local = local with { HasBegun = true };

    /// <summary>Waits for the team's fit. Returns false if it has paused, and throws if it has ended otherwise.</summary>
    public bool WaitForFit()
    {
        Task.WaitAny(fitEnded.Task, heartbeats);
        if (fitEnded.Task.IsCompleted) return true;
        ThrowIfBroken();
        return false;
    }

    /// <summary>Tells the waiting ranks that the fit is complete.</summary>
    public void EndFit() => Enter(local with { Stage = Stage.Scoring });

    /// <summary>Tells the waiting ranks that the fit has paused, and returns false.</summary>
    /// <exception cref="SkeinException">A rank was lost, which is what paused the fit.</exception>
    public bool Pause()
    {
        Enter(local with { Stage = Stage.Paused });
        ThrowIfBroken();
        return false;
    }

    /// <summary>Reports this rank's error to the others.</summary>
    public void Fail(Exception error)
    {
        bool isRequested = error is TrainingCanceledException || (error is OperationCanceledException && Token.IsCancellationRequested);
        Stage stage = error is UsageException ? Stage.Refused : Stage.Failed;
        Enter(local with
        {
            Stage = isRequested ? Stage.Cancelled : stage,
            SavedStep = (error as TrainingCanceledException)?.SavedStep,
            Refusal = (error as UsageException)?.Message,
        });
        Task.WaitAny(heartbeats);
    }

    /// <summary>Waits until all ranks are done, and throws if any has ended otherwise.</summary>
    /// <param name="isDelivered">Whether this rank has completed the job, whatever happens to the others.</param>
    public void Finish(bool isDelivered)
    {
        Enter(local with { Stage = Stage.Done });
        if (isDelivered) Task.WaitAny(heartbeats);
        else ThrowIfBroken();
    }

    public async ValueTask DisposeAsync()
    {
        if (group is not null) await group.DisposeAsync();
        anyStop.Dispose();
        changed.Dispose();
    }

    private void Enter(Status status)
    {
        local = status;
        changed.Release();
    }

    private void ThrowIfBroken()
    {
        Status[] all = heartbeats.Block();
        if (all.Select(static rank => rank.Refusal).OfType<string>().FirstOrDefault() is { } refusal) throw new UsageException(refusal);
        // The failed rank leaves instead of joining this barrier, so the error names it and its reason.
        if (all.Any(static rank => rank.Stage == Stage.Failed)) group!.Barrier();
        if (all.Max(static rank => rank.SavedStep) is { } step) throw new StateSavedException(step);
        if (all.Any(static rank => rank.Stage == Stage.Cancelled)) throw new OperationCanceledException("the job was cancelled", Token);
    }

    private Status[] Beat(FitControl control, GenerationLog? log, CancellationToken cancellationToken)
    {
        ReadingGroup peers = SharedReading.Of(group);
        while (true)
        {
            Status status = ReadStatus(control, log, cancellationToken);
            Status[] all = peers.AllGather(status);
            Relay(all.Aggregate(ControlRequests.None, static (requests, rank) => requests | rank.Requests), control, status.Stage);
            if (status.Stage == Stage.Waiting) Follow(all[0], log);

            if (all.Any(static rank => rank.Stage > Stage.Done) || all.All(static rank => rank.Stage == Stage.Done)) return all;
            if (all.All(static rank => rank.Stage != Stage.Fitting)) fitEnded.TrySetResult();
            // An idle rank waits in the next heartbeat instead.
            if (local.Stage is Stage.Fitting or Stage.Scoring) changed.Wait(BetweenHeartbeats, CancellationToken.None);
        }
    }

    // The ranks that fit agree on their own requests.
    private Status ReadStatus(FitControl control, GenerationLog? log, CancellationToken cancellationToken)
    {
        Status status = local;
        if (status.Stage == Stage.Waiting)
        {
            ControlRequests requests = control.Read(cancellationToken);
            if (requests.HasFlag(ControlRequests.Save)) control.IsCheckpointRequested = false;
            return status with { Requests = requests };
        }

        if (group!.Rank > 0 || log is null) return status;
        (TrainingGeneration? generation, long step) = log.Progress;
        return status with { Generation = generation, Step = step };
    }

    private void Relay(ControlRequests requests, FitControl control, Stage stage)
    {
        if (stage != Stage.Fitting) return;
        if (requests.HasFlag(ControlRequests.Cancel | ControlRequests.Save)) control.IsSavingToStop = true;
        if (requests.HasFlag(ControlRequests.Save)) control.RequestCheckpoint();
        if (requests.HasFlag(ControlRequests.Cancel)) anyStop.Cancel();
    }

    private void Follow(Status first, GenerationLog? log)
    {
        if (first.Generation is { } generation) log?.CopyProgress(generation, first.Step);
        if (!first.HasBegun || local.HasBegun) return;
        group!.PublishFlightRecorder();
        Begin();
    }

    /// <summary>A rank's heartbeat.</summary>
    private sealed record Status(Stage Stage)
    {
        public bool HasBegun { get; init; }

        /// <summary>The requests of a waiting rank.</summary>
        public ControlRequests Requests { get; init; }

        /// <summary>Rank 0's record of an elastic job's generation, with its last step.</summary>
        public TrainingGeneration? Generation { get; init; }

        public long Step { get; init; }

        /// <summary>The checkpoint of a cancelled fit.</summary>
        public long? SavedStep { get; init; }

        public string? Refusal { get; init; }
    }
}
