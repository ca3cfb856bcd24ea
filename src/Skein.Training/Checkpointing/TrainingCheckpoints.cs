using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Saves and loads checkpoints in a custom training loop; with a <see cref="Trainer{TBatch}"/>, use
/// <see cref="Trainer{TBatch}.Checkpoints"/> instead. Every rank must make the same calls, on its training thread.
/// </summary>
public sealed class TrainingCheckpoints : IDisposable
{
    // Shorter than any job's timeout.
    private static readonly TimeSpan HeartbeatInterval = TimeSpan.FromSeconds(0.5);
    private static readonly TimeSpan MaxLockWait = TimeSpan.FromMinutes(2);

    private readonly CheckpointOptions options;
    private readonly CheckpointFolder folder;
    private readonly Strategy strategy;
    private readonly CheckpointWriter writer;
    private readonly bool isSuccessor;
    private readonly CheckpointLock storageLock;
    private readonly ProcessGroup[] groups;
    private readonly CustomLoopSaves loopSaves;

    // Null if all ranks see the same storage.
    private readonly FileRelay? relay;
    private long? lastSavedStep;
    private Checkpoint? resumedCheckpoint;

    // The step of the resumed checkpoint, if that is in this run's own storage.
    private long? resumedStepInStorage;
    private bool isResumeFromNamed;
    private DateTimeOffset runStart;
    private bool isMilestoneDue;
    private bool precedesDecay;

    // Whether a custom loop has resumed and not completed. An exception in it is seen only as the disposal that follows.
    private bool isLoopRunning;
    private CustomLoopNote? loopNote;

    /// <summary>
    /// Creates the checkpoint manager for a run, which locks the storage against other jobs until it is disposed. The lock is taken
    /// immediately if the options enable periodic saving or resuming, and otherwise at the first checkpoint.
    /// </summary>
    /// <param name="options">Where, and how many are kept.</param>
    /// <param name="strategy">How the ranks share the work.</param>
    /// <exception cref="IOException">Another job writes there, or the model is divided and the hosts do not share the storage.</exception>
    /// <exception cref="NotSupportedException">The strategy's ranks do not synchronize at every step.</exception>
    public TrainingCheckpoints(CheckpointOptions options, Strategy strategy)
        : this(options, strategy, isSuccessor: false) { }

    private TrainingCheckpoints(CheckpointOptions options, Strategy strategy, bool isSuccessor)
    {
        ArgumentNullException.ThrowIfNull(options);
        ArgumentNullException.ThrowIfNull(strategy);
        if (strategy.WorldSize > 1 && !strategy.Others.Groups.Any() && strategy.Others is RanksOfGroups)
        {
            throw new NotSupportedException(
                $"the ranks of {strategy.GetType().Name} do not synchronize at every step, so they have no common step " +
                "at which to save a checkpoint");
        }

        (this.options, this.strategy, folder) = (options, strategy, new CheckpointFolder(options.Storage));
        (this.isSuccessor, storageLock) = (isSuccessor, new CheckpointLock(options.Storage));
        groups = [.. strategy.Others.Groups.Where(static group => group.WorldSize > 1)];
        loopSaves = new CustomLoopSaves(strategy, groups, options.Warn);
        IntervalStart = runStart = options.Clock.GetUtcNow();
        if (options.Resume && strategy.IsMain) folder.CheckFolderLevel();
        if (strategy.IsMain && !isSuccessor && (options.Resume || options.EverySteps is not null)) UnrecognizedFiles.Check(options);
        relay = ChooseRelay();
        // Otherwise nothing may ever be written.
        if (options.Resumes || options.IsPeriodic) AcquireLock(othersWait: options.Resumes || strategy.Others.Groups.Any());
        writer = new CheckpointWriter(folder, strategy.Others.Groups, options.Warn)
        {
            Relay = relay,
            HostCopies = relay is null ? null : HostCopies.Create(strategy, options.Storage, options.Warn),
            BeforeWriting = LocksInBackground ? AwaitLock : null,
        };
    }

    /// <summary>The number of checkpoints written so far. Valid only on the first rank.</summary>
    public int Written => writer.WrittenCount;

    /// <summary>
    /// The step of the latest checkpoint that this instance finished writing; the same on all ranks after <see cref="Wait"/>.
    /// </summary>
    public long? Latest => IsWriter ? writer.LatestStep : lastSavedStep;

    /// <summary>The time that training was blocked by checkpoints.</summary>
    public TimeSpan Pause => writer.BlockedTime;

    /// <summary>The step that the run resumed from; null if it started from step 0.</summary>
    public long? ResumedFrom { get; private set; }

    /// <summary>The order of samples that checkpoints record; null if it is not known.</summary>
    internal SampleOrder? Order { get; set; }

    /// <summary>The start of the running <see cref="CheckpointOptions.Interval"/>.</summary>
    internal DateTimeOffset IntervalStart { get; private set; }

    /// <summary>Whether the interval is over, or a milestone is reached. Only the first rank says so, because clocks differ.</summary>
    internal bool IsDue =>
        options.Interval is { } interval && (isMilestoneDue || options.Clock.GetUtcNow() - IntervalStart >= interval) && strategy.IsMain;

    /// <summary>Whether the run has trained for a whole interval, over all its attempts.</summary>
    internal bool HasOutlastedInterval => options.Clock.GetUtcNow() - runStart >= options.Interval;

    /// <inheritdoc cref="CheckpointWriter.IsLatestNonFinite"/>
    internal bool IsLatestNonFinite => writer.IsLatestNonFinite;

    /// <summary>Whether the ranks save because the job is stopped, and not because a user wants to keep the step.</summary>
    internal bool IsStopping { get; set; }

    /// <summary>The latest step that is known to be in this run's storage, written or resumed from.</summary>
    internal long? StoredStep => Latest ?? resumedStepInStorage;

    /// <summary>Loads the model and optimizer from <see cref="CheckpointOptions.ResumeFrom"/> or the latest intact checkpoint.</summary>
    /// <remarks>
    /// Learning rates and schedulers are not restored: step a scheduler up to the returned position, or use <c>DistributedLoop</c>. The
    /// next step warns if the schedule has evidently restarted.
    /// </remarks>
    /// <param name="model">Attached to the strategy.</param>
    /// <param name="optimizer">Over <see cref="Strategy.OptimizedParameters"/>.</param>
    /// <returns>The saved position; null if there is no checkpoint, in which case nothing has changed.</returns>
    /// <exception cref="InvalidDataException">It is damaged, or of another model; says what is wrong.</exception>
    public TrainingPosition? Load(nn.Module model, optim.Optimizer optimizer)
    {
        if (FindCheckpointToResume() is not { } checkpoint) return null;
        Restore(checkpoint.State, [.. LearnedState.ListParts(strategy, model, optimizer, checkpoint.State), RankGenerator.State(strategy)], model);
        ReleaseResumedCheckpoint();
        isLoopRunning = true;
        return loopSaves.Resume(checkpoint.Index, optimizer, isInRunStorage: resumedStepInStorage is not null);
    }

    /// <summary>
    /// Copies the state of all ranks after a step and writes it in the background, after waiting for the previous checkpoint. A step is
    /// written only once.
    /// </summary>
    /// <param name="model">Attached to the strategy.</param>
    /// <param name="optimizer">Over <see cref="Strategy.OptimizedParameters"/>.</param>
    /// <param name="position">
    /// The position for <see cref="Load"/> to return. Its <see cref="TrainingPosition.TotalSteps"/> number the checkpoint; if they have not
    /// grown although the model was trained, the strategy's count of steps does.
    /// </param>
    public void Save(nn.Module model, optim.Optimizer optimizer, TrainingPosition position)
    {
        ArgumentNullException.ThrowIfNull(optimizer);
        long step = loopSaves.ChooseStep(position);
        loopNote = loopSaves.CreateNote(optimizer, position, step);
        Save(() => [.. LearnedState.ListParts(strategy, model, optimizer), RankGenerator.State(strategy)], position with { TotalSteps = step });
    }

    /// <summary>
    /// Waits until the checkpoint being written in the background is complete, or its failure has been reported to
    /// <see cref="CheckpointOptions.Warned"/>.
    /// </summary>
    public void Wait() => writer.Wait();

    /// <summary>
    /// Waits for the pending checkpoint and records that training ended normally. Disposing without it counts as a crash against the
    /// checkpoint that the run resumed from, unless a rank was lost. Resuming skips a checkpoint after two crashes.
    /// </summary>
    public void Complete()
    {
        Wait();
        isLoopRunning = false;
        if (strategy.IsMain && resumedStepInStorage is { } before) folder.ClearCrashes(before);
    }

    /// <summary>Records an error of the training itself, which the resumed checkpoint may have caused. A killed process has none.</summary>
    internal void CountCrash()
    {
        isLoopRunning = false;
        // A driver computes nothing from the checkpoint, so its workers' failures must not make later resumes skip it.
        if (!strategy.IsMain || strategy is LocalSgdDriver || resumedStepInStorage is not { } step) return;
        try
        {
            folder.CountCrash(step);
        }
        catch (IOException)
        {
            // The crash is the error to report.
        }
    }

    /// <inheritdoc/>
    public void Dispose()
    {
        if (isLoopRunning && !groups.Any(static group => group.HasFailed)) CountCrash();
        writer.Dispose();
        storageLock.Dispose();
    }

    /// <summary>Those of a trainer's fit, which disposes of them when it ends.</summary>
    /// <param name="options">Where, and how many are kept.</param>
    /// <param name="strategy">How the ranks share the work.</param>
    /// <param name="isSuccessor">Whether other ranks of the same job have written there, of which one that is frozen may hold the
    /// lock.</param>
    /// <param name="isNew">Whether the training has learned nothing yet.</param>
    /// <exception cref="IOException">Another job writes there, or has left checkpoints that would be taken for this one's.</exception>
    internal static TrainingCheckpoints OpenForFit(CheckpointOptions options, Strategy strategy, bool isSuccessor, bool isNew)
    {
        var checkpoints = new TrainingCheckpoints(options, strategy, isSuccessor);
        bool continues = options.Resume || options.ResumeFrom?.IsIn(options.Storage) == true;
        long last = isNew && !continues ? checkpoints.FindLastStep() : 0;
        if (last == 0) return checkpoints;
        checkpoints.Dispose();
        throw new IOException(
            $"{options.Storage.Name} has the checkpoints of an earlier run, up to step {last}: resume it, or choose another folder");
    }

    /// <summary>Continues the interval of an earlier fit or generation, so that frequent changes of ranks do not prevent saving.</summary>
    internal void ContinueInterval(CheckpointTotals earlier)
    {
        IntervalStart = earlier.Since ?? IntervalStart;
        runStart = earlier.Origin ?? runStart;
    }

    /// <summary>Makes a checkpoint due, because an extension of the run would start from it.</summary>
    internal void RequestMilestone(bool beginsDecay)
    {
        isMilestoneDue = true;
        precedesDecay |= beginsDecay;
    }

    /// <summary>Lets a job's new run replace an earlier one. Call it before the first step, once nothing can refuse the job.</summary>
    internal void ReplaceEarlierRun(TrainingPosition start)
    {
        bool isNewRun = resumedStepInStorage is null && start.TotalSteps == (ResumedFrom ?? 0);
        if (options.Job is null || !isNewRun || !ReadsStorage || !folder.AreReplaceable()) return;
        // Their job may still be running.
        AcquireLock(othersWait: false);
        new RunHistory(options).StartOver();
    }

    /// <summary>Returns the totals of a run, given those before this instance.</summary>
    internal CheckpointTotals AddTo(CheckpointTotals earlier) =>
        new(earlier.Written + Written, earlier.Pause + Pause, ResumedFrom ?? earlier.ResumedFrom) { Since = IntervalStart, Origin = runStart };

    /// <summary>Finds the checkpoint to resume from. Collective.</summary>
    internal Checkpoint? FindCheckpointToResume()
    {
        CheckpointSource? source = options.ResumeFrom;
        if (new ResumeSearch(options, strategy, groups, relay).Find(isSuccessor, Order) is not { } point)
        {
            if (strategy.IsMain) options.Report(new ResumeResult(options.Storage.Name, null));
            return null;
        }

        isResumeFromNamed = point.IsNamed;
        var copies = HostCopies.Create(strategy, isResumeFromNamed ? source!.Storage : options.Storage, options.Warn);
        resumedCheckpoint = copies?.AddRankState(point.Checkpoint) ?? point.Checkpoint;
        ResumedFrom = resumedCheckpoint.Index.Step;
        runStart = options.Clock.GetUtcNow().AddSeconds(-resumedCheckpoint.Index.TrainedSeconds);
        if (!isResumeFromNamed || source!.IsIn(options.Storage)) lastSavedStep = resumedStepInStorage = ResumedFrom;
        Order?.CheckPreprocessing(resumedCheckpoint);
        // Naming another run's checkpoint is a way to go on training with other rows, which gets a warning.
        if (resumedStepInStorage is not null) Order?.CheckRows(resumedCheckpoint);
        if (!isSuccessor && options.Job?.CheckResume(point) is { } warning && strategy.IsMain) options.Warn(warning);
        return resumedCheckpoint;
    }

    /// <summary>Restores a rank's parts from a state, which may be that of the checkpoint from <see cref="FindCheckpointToResume"/>. Collective.</summary>
    internal void Restore(TrainingState state, IReadOnlyList<StateTensor> parts, nn.Module model)
    {
        Checkpoint? checkpoint = strategy.IsMain && resumedCheckpoint?.State == state ? resumedCheckpoint : null;
        IReadOnlySet<string> restored = LearnedState.Restore(state, parts, strategy, model);
        if (checkpoint is null) return;
        long step = checkpoint.Index.Step;
        options.Report(new ResumeResult(checkpoint.Name, step));
        if (ResumeNotice.Describe(checkpoint.Index, StrategyName, strategy, restored) is { } notice) options.Warn(notice);
        if (resumedStepInStorage is null) return;
        if (isResumeFromNamed) new RunHistory(options).RollBackTo(step);
        else if (!isSuccessor) new RunHistory(options).ContinueFrom(checkpoint.Index);
    }

    /// <summary>Frees the tensors that <see cref="FindCheckpointToResume"/> has received from other hosts. Call it once all state is restored.</summary>
    internal void ReleaseResumedCheckpoint()
    {
        StateMemory.Release(resumedCheckpoint?.State.InMemory ?? [], kept: []);
        resumedCheckpoint = null;
    }

    /// <summary>Returns the index of a checkpoint at a position, without its files and tensors.</summary>
    internal CheckpointIndex CreateIndex(TrainingPosition position) => CheckpointIndex.Empty(position, StrategyName, options.Note.Mesh) with
    {
        Workload = options.Note.Workload,
        Model = options.Note.Model,
        ModelOutline = options.Note.ModelOutline?.Value,
        Command = options.Note.Command,
        DataRules = options.Note.DataRules,
        DataVersion = options.Note.DataVersion,
        Order = Order,
        CustomLoop = loopNote,
        Options = options.Job?.Options,
        Resolved = options.Job?.Resolved,
        SkipSteps = options.Job?.SkipSteps,
        TrainedSeconds = Math.Clamp((options.Clock.GetUtcNow() - runStart).TotalSeconds, 0, int.MaxValue),
    };

    /// <inheritdoc cref="Save(nn.Module, optim.Optimizer, TrainingPosition)"/>
    /// <param name="parts">Tells this rank's parts.</param>
    /// <param name="position">Where the training is.</param>
    /// <param name="isNonFinite">Whether the model is known to be NaN or infinite, although its parts cannot show that.</param>
    internal void Save(Func<IReadOnlyList<StateTensor>> parts, TrainingPosition position, bool isNonFinite = false)
    {
        if (HasSaved(position)) return;
        lastSavedStep = position.TotalSteps;
        CheckpointIndex baseIndex = AddCause(CreateIndex(position)) with { IsNonFinite = isNonFinite };
        IntervalStart = options.Clock.GetUtcNow();
        isMilestoneDue = false;
        precedesDecay = false;
        if (!IsWriter) return;
        Wait();
        if (LocksInBackground) storageLock.Request();
        else AcquireLock(othersWait: false);
        writer.MustBeFinite = strategy.ListFiniteTensors();
        // Any other rank may fail or stop waiting, and then save the same step alone.
        writer.BeginWrite(parts(), baseIndex, hasConcurrentWriters: IsStopping || strategy.WorldSize > 1, index => folder.RotateAndReport(index, options));
        if (options.IsSynchronous) Wait();
    }

    /// <summary>Returns whether that step has been saved or resumed from, so that saving it would do nothing.</summary>
    internal bool HasSaved(TrainingPosition position) => lastSavedStep == position.TotalSteps;

    /// <summary>Lets the last saved step be written again, because the state has grown without another step.</summary>
    internal void AllowRewrite() => lastSavedStep = null;

    private string StrategyName => options.Note.Strategy ?? strategy.GetType().Name;

    // Ranks without a group leave it to the first one, which knows all.
    private bool IsWriter => strategy.IsMain || strategy.Others.Groups.Any();

    // Without shared storage, an earlier run's rank 0 may have been on any host.
    private bool ReadsStorage => strategy.IsMain || (relay is not null && groups.All(static group => group.LocalRank == 0));

    private bool LocksInBackground => options is { IsIntervalOptional: true, UsesLock: true } && strategy.IsMain;

    private void AwaitLock()
    {
        if (!storageLock.Wait(MaxLockWait)) throw new IOException($"the lock of {options.Storage.Name} could not be taken in time");
    }

    private CheckpointIndex AddCause(CheckpointIndex index)
    {
        bool isCausedByInterval = IsDue && options.EverySteps is null;
        bool isOptional = isCausedByInterval && options.IsIntervalOptional && !IsStopping;
        bool isAutomatic = isOptional || (options.IsAutomatic && (isCausedByInterval || IsStopping));
        return index with { IsAutomatic = isAutomatic, IsOptional = isOptional, PrecedesDecay = precedesDecay };
    }

    /// <summary>Returns null if the hosts share the storage. Collective.</summary>
    private FileRelay? ChooseRelay()
    {
        if (StorageProbe.IsShared(options.Storage, groups)) return null;
        // A host that joins later must not end a job that has trained.
        if (isSuccessor) return new(groups);
        if (strategy.ShardsParameters && (options.Resumes || options.IsPeriodic)) throw new UnsharedStorageException(options.Storage.Name);
        if (strategy.IsMain)
        {
            options.Warn(
                $"the hosts do not share {options.Storage.Name}, so rank 0 keeps whole checkpoints on its own disk: to resume without "
                + "that host, use a shared folder or a bucket");
        }

        return new(groups);
    }

    /// <summary>Returns the last step of any checkpoint, or 0; only on the first rank if the storage is shared. Collective.</summary>
    private long FindLastStep()
    {
        long localStep = 0;
        if (ReadsStorage) localStep = options.Job is null ? folder.CompletedSteps().FirstOrDefault() : folder.FindProtectedStep();
        return relay is null ? localStep : Agreement.Gather(groups, localStep).All.Max();
    }

    /// <summary>Takes the place for this job. Ranks that wait for that hear from the first one meanwhile, and so do not give up.</summary>
    private void AcquireLock(bool othersWait)
    {
        if (!options.UsesLock) return;
        if (strategy.IsMain) storageLock.Request();
        try
        {
            // The place of a successor is its job's already.
            for (bool isHeld = isSuccessor; !isHeld;)
            {
                isHeld = !strategy.IsMain || storageLock.Wait(HeartbeatInterval);
                if (othersWait) isHeld = strategy.Others.BroadcastFromFirst(isHeld ? 1 : 0) == 1;
            }
        }
        catch
        {
            storageLock.Dispose();
            throw;
        }
    }
}
