using Skein.Core;
using Skein.Training.Checkpointing;
using Skein.Training.Elastic;
using Skein.Training.Loop;
using Skein.Training.Loop.BuiltIn;
using Skein.Training.Strategies;

namespace Skein.Training.Launched;

/// <summary>
/// Runs the calls of a <see cref="LaunchedTrainer"/> under a <see cref="Supervisor"/>, for <c>skein launch --elastic</c>. Unlike an
/// <c>ElasticTrainer</c>, it keeps the program's trainer and model, and replaces only the strategy when ranks fail or join.
/// </summary>
/// <remarks>
/// A <em>generation</em>, a period with one set of ranks, lasts through any number of calls. When it ends, the supervisor captures the
/// trainer's state, and the interrupted call runs again from that state. A fit then continues at its step. Only a fit pauses for new ranks.
/// </remarks>
internal sealed class ElasticCalls : IAsyncDisposable
{
    private readonly LaunchedJob job;
    private readonly LaunchedTrainer trainer;
    private readonly TrainerState state;
    private readonly Supervisor supervisor;

    // The trainer's part in the current generation; null until it has a strategy over that generation's ranks.
    private Generation? generation;

    // Whether the ranks have formed a group in one of this trainer's calls, and so have exchanged its state.
    private bool hasExchanged;

    // Whether any rank is a restarted process, or has been in an earlier generation.
    private bool hasRestarts;

    // Whether the model was sharded over an earlier generation's ranks, and so is incomplete without a surviving state.
    private bool wasSharded;

    public ElasticCalls(LaunchedJob job, LaunchedTrainer trainer, TrainerState state)
    {
        if (job.Group is null && job.ProgramsGroup is not null)
        {
            throw StopExit.Refuse(
                "the program has its own ProcessGroup, whose ranks are fixed, so its Trainer cannot follow --elastic: use the trainer's "
                + "IsMain instead of the group, or use an ElasticTrainer");
        }

        (this.job, this.trainer, this.state) = (job, trainer, state);
        supervisor = new Supervisor(job.Options, state.Control, new GenerationLog(GenerationLog.Print))
        {
            CheckRanksAsync = group => TrainingThread.Run($"skein-meet-{group.Rank}", () => Synchronize(group)),
        };
        state.Control.ReadPause = () => supervisor.Group!.HasNewcomers ? ControlRequests.Resize : ControlRequests.None;
    }

    /// <inheritdoc cref="LaunchedTrainer.RunAsync"/>
    public async Task<T> RunAsync<T>(string name, Func<Task<T>> call, CancellationToken cancellationToken)
    {
        if (job.Journal.IsBehind) return job.Journal.Replay<T>(trainer.Number, name);
        bool isFit = name == TrainerCalls.FitName;
        if (isFit) state.ForgetFit();
        state.Control.IsSavingToStop = false;
        // The ranks may have changed during another trainer's call.
        supervisor.Group = job.Group;
        T? result = default;
        try
        {
            await supervisor.ContinueAsync(RunGenerationAsync, isJoined: job.Group is not null, cancellationToken).ConfigureAwait(false);
        }
        finally
        {
            if (!job.Journal.IsBehind) job.Journal.Add(trainer.Number, name, result);
        }

        return job.Journal.IsBehind ? job.Journal.Replay<T>(trainer.Number, name) : result!;

        async Task<bool> RunGenerationAsync()
        {
            ProcessGroup group = supervisor.Group!;
            if (job.Journal.IsBehind) return await TrainingThread.Run("skein-catch-up", StandIn).ConfigureAwait(false);
            bool isStale = generation is not null && generation.Group != group;
            if (isStale) throw new PeerLostException("the ranks have changed since this trainer's last call");
            bool isNew = generation is null;
            generation ??= await BeginGenerationAsync(group, isFit).ConfigureAwait(false);
            generation.Call = async () =>
            {
                await TrainingThread.Run($"skein-meet-{group.Rank}", () => PrepareCall(name, isNew && !isFit)).ConfigureAwait(false);
                result = await call().ConfigureAwait(false);
                return result is not null;
            };
            return await supervisor.FitAsync(generation, cancellationToken).ConfigureAwait(false);
        }
    }

    /// <summary>Frees the trainer's strategy and backups, and leaves the job's group open.</summary>
    public ValueTask DisposeAsync()
    {
        supervisor.Group = null;
        return supervisor.DisposeAsync();
    }

    /// <summary>Tells the ranks of a new generation how far the program has come, before they exchange the state. Collective.</summary>
    private bool Synchronize(ProcessGroup group)
    {
        job.Group = group;
        bool isRestarted = hasRestarts || job.Options.Restarts > 0;
        var local = new Progress(job.Journal.Position, trainer.Number, !state.IsNew, isRestarted, state.SaveFits());
        Progress[] all = group.GatherObjects(local);
        int leader = all.Index().MaxBy(static rank => (rank.Item.Calls, rank.Item.HasTrained)).Index;
        hasRestarts = Array.Exists(all, static rank => rank.IsRestarted);
        job.Journal.Synchronize(group, Array.ConvertAll(all, static rank => rank.Calls), leader, trainer.Number, all[leader].Trainer);
        state.LoadFits(all[leader].Fits);
        // A survivor may have missed the end of a call that the others have completed. Its state then lacks that end, as the best weights.
        if (job.Journal.IsBehind) supervisor.DropSurvivingState();
        return hasExchanged = true;
    }

    /// <summary>Gives a trainer that replays calls the job's latest state, for the program's code between them.</summary>
    private bool StandIn()
    {
        state.Strategy = new SingleProcess { IsStandIn = true };
        if (supervisor.SurvivingState is not { } surviving) return true;
        state.Restore(surviving);
        state.LoadNow();
        return true;
    }

    private async Task<Generation> BeginGenerationAsync(ProcessGroup group, bool isFit)
    {
        if (state.Strategy.IsStandIn) await ReleaseStrategyAsync().ConfigureAwait(false);
        TrainingState? surviving = supervisor.SurvivingState;
        // A backup is taken before a step, so none has the result of a fit's last step.
        bool isOutdated = supervisor.SurvivingStep < state.NextFitStart.TotalSteps;
        if (isOutdated || (wasSharded && surviving is null))
        {
            throw new InvalidDataException(
                "a rank was lost outside the steps of a fit, with a part of the model that has no backup then: the job must resume from a "
                + "checkpoint");
        }

        if (surviving is null) state.DropResumed();
        else if (isFit) state.Resume(surviving);
        else state.Restore(surviving);
        if (surviving is null && hasRestarts && group is { Rank: 0, Generation: > 0 } && state.Checkpoints.Options is null)
        {
            HostProcess.WriteLine($"warning: {GenerationLog.LostState}");
        }

        trainer.UseGroup(group, isFirst: surviving is null && state.IsNew);
        return new Generation(this, group);
    }

    /// <summary>Does what must precede each call in a generation. Collective.</summary>
    /// <param name="name">The kind of call.</param>
    /// <param name="loadsState">Whether a surviving state must be loaded now, because no fit follows that would do it.</param>
    private bool PrepareCall(string name, bool loadsState)
    {
        ProcessGroup group = supervisor.Group!;
        trainer.CheckSameCall(group, name);
        // A further trainer begins in the middle of a generation.
        if (!hasExchanged)
        {
            hasRestarts = !ValueCollectives.AllTrue(group, job.Options.Restarts == 0);
            supervisor.Log!.Synchronize(group, failure: null);
            hasExchanged = true;
        }

        // If no rank's state has survived, the latest checkpoint is the next best state.
        CheckpointCallback checkpoints = state.Checkpoints;
        if (hasRestarts && checkpoints.Options is { Resumes: false } options) checkpoints.Options = options with { Resume = true };
        if (loadsState && supervisor.SurvivingState is not null) state.LoadNow();
        return true;
    }

    /// <summary>Takes the strategy from the trainer, whose model and optimizer can then be attached to another.</summary>
    private async ValueTask ReleaseStrategyAsync()
    {
        generation = null;
        if (!trainer.IsModelDisposed)
        {
            wasSharded |= state.Strategy.ShardsParameters;
            (state.Strategy as ShardedDataParallel)?.Abandon();
            state.Detach(shardsAgain: job.Strategy?.Zero is not null);
        }

        await trainer.DisposeStrategyAsync().ConfigureAwait(false);
    }

    /// <summary>How far a rank's program has come.</summary>
    /// <param name="Calls">The number of calls that have ended.</param>
    /// <param name="Trainer">The number of the current call's trainer.</param>
    /// <param name="HasTrained">Whether that trainer has a state.</param>
    /// <param name="IsRestarted">Whether the rank knows of a restarted process.</param>
    /// <param name="Fits">The trainer's completed fits.</param>
    private sealed record Progress(int Calls, int Trainer, bool HasTrained, bool IsRestarted, long[] Fits);

    /// <summary>Presents all of the trainer's calls in one generation to the supervisor as one fit.</summary>
    private sealed class Generation(ElasticCalls owner, ProcessGroup group) : SupervisedTrainer(owner.state)
    {
        private bool isConnected;

        public ProcessGroup Group => group;

        /// <summary>Runs the current call. Returns false if the ranks have paused.</summary>
        public Func<Task<bool>> Call { get; set; } = null!;

        public override Task<bool> RunAsync(Supervision supervision, CancellationToken cancellationToken)
        {
            if (!isConnected) Connect(supervision);
            isConnected = true;
            return Call();
        }

        // While the program has applied averaged weights, a restore would replace them with the trained ones.
        public override FitSnapshot? Capture(Exception? cause) => owner.state.Strategy.SetAsideValues is null ? base.Capture(cause) : null;

        protected override ValueTask ReleaseAsync() => owner.ReleaseStrategyAsync();
    }
}
