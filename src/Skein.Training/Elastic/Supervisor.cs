using System.Diagnostics.CodeAnalysis;
using Skein.Training.Checkpointing;
using Skein.Training.Loop;

namespace Skein.Training.Elastic;

/// <summary>Runs one rank's training through rank failures and joins, like Horovod's <c>elastic.run</c>.</summary>
/// <remarks>
/// A <em>generation</em> is a period with one set of ranks, and a <em>fit</em> is this rank's training run during one generation. In each
/// generation, <see cref="RunAsync"/> takes these steps:
/// <list type="number">
/// <item>Rendezvous with the other ranks in a new process group.</item>
/// <item>Exchange the surviving state, so that all ranks continue from the same step.</item>
/// <item>Call the job, which passes a fit to <see cref="FitAsync"/>. It runs until it completes, a rank fails, or new ranks wait.</item>
/// <item>Copy the fit's state to host memory for the next generation.</item>
/// </list>
/// Sharded state survives a failure in a <em>mirror</em>, a backup in other ranks' memory. A job that is not elastic has one generation. If
/// a signal or an error ends either kind of job, <see cref="SaveLastAsync"/> decides on a last checkpoint.
/// </remarks>
internal sealed partial class Supervisor : IAsyncDisposable
{
    private readonly ProcessGroupOptions? groupOptions;

    // Holds the full state while no step changes it, as during a rendezvous or after the fit. Any thread can then save it alone.
    private readonly IdleState idleState = new();

    // The state that this rank carries from one generation to the next, and its mirror.
    private readonly RetainedState retained;

    // The objects to dispose when the generation ends, and the disposals of earlier process groups, which run in the background.
    private readonly Stack<IAsyncDisposable> resources = [];
    private Task groupDisposals = Task.CompletedTask;

    private IFit? fit;

    // Whether the current fit's state has already been copied for the next generation.
    private bool isCaptured;

    /// <param name="groupOptions">How to join the other ranks; null if there is no group, or <see cref="Group"/> is given.</param>
    /// <param name="control">The requests to cancel, save and pause.</param>
    /// <param name="log">Records the generations of an elastic job; null for any other.</param>
    /// <param name="redundancy">The backups of an elastic job's state; null for the default.</param>
    public Supervisor(ProcessGroupOptions? groupOptions, FitControl control, GenerationLog? log = null, Redundancy? redundancy = null)
    {
        this.groupOptions = groupOptions;
        Control = control;
        Log = log;
        retained = new(redundancy, idleState);
        control.IsSupervised = true;
    }

    public FitControl Control { get; }

    /// <summary>The generations of an elastic job; null in any other.</summary>
    public GenerationLog? Log { get; }

    /// <summary>The ranks of the current generation; null if there is no process group.</summary>
    public ProcessGroup? Group { get; set; }

    /// <summary>The checkpoint options with which a new rank saves the state that it has received, before it has a fit.</summary>
    public CheckpointOptions? CheckpointOptions { get; init; }

    /// <summary>Runs after each rendezvous of an elastic job, before the ranks exchange any state. It may refuse the new ranks.</summary>
    public Func<ProcessGroup, Task>? CheckRanksAsync { get; set; }

    /// <summary>The state from which this generation continues; null if there is none.</summary>
    public TrainingState? SurvivingState => retained.Exchanged;

    /// <summary>The step of the state from which this generation continues; null if there is none.</summary>
    public long? SurvivingStep => retained.ExchangedStep;

    [MemberNotNullWhen(true, nameof(Log))]
    private bool IsElastic => Log is not null;

    /// <summary>Runs generations until one completes the job.</summary>
    /// <param name="runGeneration">Calls <see cref="FitAsync"/> and does the final work. Returns false if the ranks have paused.</param>
    /// <param name="cancellationToken">Stops the job, after saving if the control says so.</param>
    public Task RunAsync(Func<Task<bool>> runGeneration, CancellationToken cancellationToken) =>
        ContinueAsync(runGeneration, isJoined: false, cancellationToken);

    /// <summary>Runs generations, the first of them with the current <see cref="Group"/> if <paramref name="isJoined"/>.</summary>
    public async Task ContinueAsync(Func<Task<bool>> runGeneration, bool isJoined, CancellationToken cancellationToken)
    {
        if (isJoined) idleState.Rank = Group!.Rank;
        using var deadline = new StopDeadline(Control, FindSoloSave, cancellationToken);
        try
        {
            await RunGenerationsAsync(runGeneration, isJoined, cancellationToken).ConfigureAwait(false);
        }
        catch (SkeinException) when (isModelStored)
        {
            // The model is stored, so it does not matter that the ranks could not regroup to confirm that.
        }
        catch (Exception error)
        {
            OperationCanceledException? saved = await SaveLastAsync(error, cancellationToken).ConfigureAwait(false);
            if (FindSavedStep(saved ?? error) is { } step) ReportRollback(step);
            if (saved is not null) throw saved;
            throw;
        }
    }

    /// <summary>Runs this generation's fit, and disposes it when the generation ends. Collective.</summary>
    /// <inheritdoc cref="IFit.RunAsync" path="/returns"/>
    public async Task<bool> FitAsync(IFit created, CancellationToken cancellationToken)
    {
        if (created != fit) fit = DisposeWithGeneration(created);
        isCaptured = false;
        isModelStored = false;
        if (IsElastic && fit.ShardsState) await retained.MirrorByDefaultAsync(Group!).ConfigureAwait(false);
        var supervision = new Supervision(Control, idleState)
        {
            Log = Log,
            State = retained.Exchanged,
            Mirror = retained.Mirror,
            ReportStaleStateAsync = () => Group!.Communicator.ReportStateAsync(isHeld: false),
            HoldFinishedFit = HoldFinishedFit,
        };
        return await fit.RunAsync(supervision, cancellationToken).ConfigureAwait(false);
    }

    /// <summary>Keeps a resource until the generation's state has been captured, and disposes it before the process group.</summary>
    public T DisposeWithGeneration<T>(T resource)
        where T : IAsyncDisposable
    {
        resources.Push(resource);
        return resource;
    }

    /// <summary>Drops the surviving state, because this generation resumes from a later checkpoint.</summary>
    public void DropSurvivingState() => retained.Retain(null, null);

    /// <summary>Leaves the job.</summary>
    public async ValueTask DisposeAsync()
    {
        idleState.Release();
        await ReleaseGenerationAsync().ConfigureAwait(false);
        await retained.DisposeAsync().ConfigureAwait(false);
        if (groupOptions is not null && Group is not null) await Group.DisposeAsync().ConfigureAwait(false);
        await groupDisposals.ConfigureAwait(false);
    }

    private async Task RunGenerationsAsync(Func<Task<bool>> runGeneration, bool isJoined, CancellationToken cancellationToken)
    {
        SkeinException? failure = null;
        while (true)
        {
            try
            {
                if (!isJoined) await JoinAsync(failure, cancellationToken).ConfigureAwait(false);
                isJoined = false;
                if (await runGeneration().ConfigureAwait(false)) return;

                // The ranks have paused after the same step, so that new ranks can join.
                failure = null;
                TryCaptureState(null);
            }
            catch (Exception error) when (IsElastic && RegroupsAfter(error, cancellationToken))
            {
                failure = error as SkeinException;
                // Without a usable state, this process fails. Once restarted, it receives the other ranks' state.
                if (!TryCaptureState(error)) throw;
            }
        }
    }

    /// <summary>Returns whether the ranks of an elastic job form a new generation after this error, instead of ending.</summary>
    private bool RegroupsAfter(Exception error, CancellationToken cancellationToken)
    {
        if (error is PeerLostException or ReplicaMismatchException) return true;
        // A rank failed during the save, or the cancellation hit code that cannot save: the survivors combine their state and save it.
        bool hasUnsavedState = !IsSaved(error) && !idleState.IsHeld && fit is { HasState: true, Emergency: not null };
        return error is OperationCanceledException && hasUnsavedState && Control.SavesOnStop(cancellationToken);
    }

    /// <summary>Copies this rank's state for the next generation. Returns false if the state is partly updated, or corrupt.</summary>
    private bool TryCaptureState(Exception? cause)
    {
        if (isCaptured || fit is not { HasState: true }) return true;
        FitSnapshot? snapshot = fit.Capture(cause);
        // After a failure, the ranks go back to the in-memory backup, so it does not matter whether the last update was complete.
        bool usesMirror = cause is not null && retained.Mirror is not null;
        if (snapshot is null && (!usesMirror || cause is ReplicaMismatchException)) return false;
        retained.Emergency = fit.Emergency ?? retained.Emergency;
        // Only after a pause are all ranks known to be alive, and so to hold the full state together.
        retained.Retain(usesMirror ? null : snapshot, ranks: cause is null ? Group!.WorldSize : null);
        if (isModelStored) idleState.Release();
        isCaptured = true;
        return true;
    }

    /// <summary>Forms the next generation's process group, and exchanges the surviving state.</summary>
    private async Task JoinAsync(SkeinException? failure, CancellationToken cancellationToken)
    {
        if (!IsElastic)
        {
            if (groupOptions is not null) Group = await ProcessGroup.InitializeAsync(groupOptions, cancellationToken).ConfigureAwait(false);
            idleState.Rank = Group?.Rank ?? 0;
            return;
        }

        if (Group is not null) await Group.Communicator.ReleasePortAsync().ConfigureAwait(false);
        ProcessGroup newGroup = await RendezvousAsync(failure, cancellationToken).ConfigureAwait(false);
        // The failed group is disposed only now, so that no rank considers this one lost as well.
        await ReleaseGenerationAsync().ConfigureAwait(false);
        // Its disposal may still wait for ranks that are gone.
        if (Group is not null) groupDisposals = Task.WhenAll(groupDisposals, Group.DisposeAsync().AsTask());
        bool isNew = Group is null;
        Group = newGroup;
        idleState.Rank = newGroup.Rank;

        // The launchers are told which processes hold the job's latest state. One that joins a running job lacks it until the exchange.
        if (isNew && newGroup.Generation > 0) await newGroup.Communicator.ReportStateAsync(isHeld: false).ConfigureAwait(false);
        if (CheckRanksAsync is not null) await CheckRanksAsync(newGroup).ConfigureAwait(false);
        bool anyRankStops = await TrainingThread.Run($"skein-meet-{newGroup.Rank}", ExchangeState).ConfigureAwait(false);
        if (anyRankStops) throw SaveAndStop(cancellationToken);
        await newGroup.Communicator.ReportStateAsync(isHeld: true).ConfigureAwait(false);
        if (retained.Mirror is { } mirror) await mirror.StartGenerationAsync(newGroup).ConfigureAwait(false);

        // Returns whether any rank has been told to save and stop.
        bool ExchangeState()
        {
            Log.Synchronize(newGroup, failure?.Message);
            retained.Exchange(newGroup, CheckpointOptions);
            bool allContinue = ValueCollectives.AllTrue(newGroup, !Control.SavesOnStop(cancellationToken));
            return !allContinue;
        }
    }

    /// <summary>
    /// Waits for the ranks of the next generation. A cancellation ends the wait, unless this rank must save first: it then forms a group
    /// with the other survivors, without waiting for replacements.
    /// </summary>
    private async Task<ProcessGroup> RendezvousAsync(SkeinException? failure, CancellationToken cancellationToken)
    {
        using CancellationTokenSource abortWait = new(), fewerRanks = new();
        if (MustSave()) await fewerRanks.CancelAsync().ConfigureAwait(false);
        using CancellationTokenRegistration onStop = cancellationToken.Register(() => (MustSave() ? fewerRanks : abortWait).Cancel());
        try
        {
            ProcessGroupOptions joinOptions = groupOptions! with { AcceptFewerRanks = fewerRanks.Token };
            Task<ProcessGroup> joining = ProcessGroup.InitializeAsync(joinOptions, abortWait.Token);
            return await idleState.SaveWhileWaitingAsync(joining).ConfigureAwait(false);
        }
        catch (SkeinException error) when (failure is not null)
        {
            throw new RendezvousException($"{error.Message} Training was interrupted by: {failure.Message}", error);
        }

        bool MustSave() => Group is not null && Control.SavesOnStop(cancellationToken);
    }

    /// <summary>
    /// Disposes the fit and the generation's other resources, but first records what a last checkpoint needs from the fit.
    /// </summary>
    private async Task ReleaseGenerationAsync()
    {
        RecordProgress();
        retained.Emergency = fit?.Emergency ?? retained.Emergency;
        fit = null;
        Control.IsStateHeld = false;
        while (resources.TryPop(out IAsyncDisposable? resource)) await resource.DisposeAsync().ConfigureAwait(false);
        if (retained.Mirror is { } mirror) await mirror.EndGenerationAsync().ConfigureAwait(false);
    }
}
