using Skein.Training.Telemetry;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// The checkpoints of one training: saves all that its ranks have learned, and finds what to go on from. A <see cref="Trainer{TBatch}"/>
/// has its own (<see cref="Trainer{TBatch}.Checkpoints"/>); this is for loops of one's own. Every rank makes one and the same calls, on the
/// thread that trains.
/// </summary>
public sealed class TrainingCheckpoints : IDisposable
{
    // Shorter than any job's timeout.
    private static readonly TimeSpan BetweenSigns = TimeSpan.FromSeconds(0.5);

    private readonly CheckpointOptions options;
    private readonly CheckpointFolder folder;
    private readonly Strategy strategy;
    private readonly CheckpointWriter writer;
    private readonly bool isSuccessor;
    private readonly CheckpointLock held;
    private long? saved;
    private (CheckpointIndex Index, TrainingState State)? found;

    /// <summary>
    /// Takes the place where they are for this training alone, until this is disposed: now if it is to save or to go on, else with the
    /// first checkpoint.
    /// </summary>
    /// <param name="options">Where, and how many are kept.</param>
    /// <param name="strategy">How the ranks share the work.</param>
    /// <exception cref="IOException">Another job writes there.</exception>
    /// <exception cref="NotSupportedException">The strategy's ranks do not meet in each step.</exception>
    public TrainingCheckpoints(CheckpointOptions options, Strategy strategy)
        : this(options, strategy, isSuccessor: false) { }

    private TrainingCheckpoints(CheckpointOptions options, Strategy strategy, bool isSuccessor)
    {
        ArgumentNullException.ThrowIfNull(options);
        ArgumentNullException.ThrowIfNull(strategy);
        if (strategy.WorldSize > 1 && !strategy.Others.Groups.Any() && strategy.Others is RanksOfGroups)
        {
            throw new NotSupportedException(
                $"the ranks of {strategy.GetType().Name} do not meet in each step, so that there is no step after " +
                "which all could be saved");
        }

        (this.options, this.strategy, folder) = (options, strategy, new CheckpointFolder(options.Storage));
        (this.isSuccessor, held) = (isSuccessor, new CheckpointLock(options.Storage));
        // Else nothing may ever be written.
        if (options.Resume || options.EverySteps is not null) Hold(othersWait: options.Resume || strategy.Others.Groups.Any());
        writer = new CheckpointWriter(folder, strategy.Others.Groups, Warn);
    }

    /// <summary>The version that checkpoints say has written them.</summary>
    internal static string? SkeinVersion => typeof(Strategy).Assembly.GetName().Version?.ToString(3);

    /// <summary>The number that are complete; on the first rank.</summary>
    public int Written => writer.Written;

    /// <summary>
    /// The step of the last one that has been completed by this, as far as is known; the same on every rank after <see cref="Wait"/>.
    /// </summary>
    public long? Latest => IsWriting ? writer.Latest : saved;

    /// <summary>The time that training has waited for them.</summary>
    public TimeSpan Pause => writer.Pause;

    /// <summary>The step that the training went on from; null if it began anew.</summary>
    public long? ResumedFrom { get; private set; }

    /// <summary>Lets the model and the optimizer go on from the latest checkpoint that is whole.</summary>
    /// <param name="model">Attached to the strategy.</param>
    /// <param name="optimizer">Over <see cref="Strategy.OptimizedParameters"/>.</param>
    /// <returns>Where the training was; null if there is no checkpoint, and nothing has changed.</returns>
    /// <exception cref="InvalidDataException">It is damaged, or of another model; says what is wrong.</exception>
    public TrainingPosition? Load(nn.Module model, optim.Optimizer optimizer)
    {
        if (Find() is not (var index, var state)) return null;
        Take(state, [.. LearnedState.Of(strategy, model, optimizer, state), RankGenerator.State(strategy)], model);
        return index.Position;
    }

    /// <summary>
    /// Takes a copy of what all ranks have learned after a step, and writes it while training goes on; where the one before is still being
    /// written, it waits for that first. Of the same step it is written once.
    /// </summary>
    /// <param name="model">Attached to the strategy.</param>
    /// <param name="optimizer">Over <see cref="Strategy.OptimizedParameters"/>.</param>
    /// <param name="position">Where the training is.</param>
    public void Save(nn.Module model, optim.Optimizer optimizer, TrainingPosition position) =>
        Save(() => [.. LearnedState.Of(strategy, model, optimizer), RankGenerator.State(strategy)], position);

    /// <summary>
    /// Waits until the checkpoint that is under way is there, or <see cref="CheckpointOptions.Warned"/> has been told why it is not.
    /// </summary>
    public void Wait() => writer.Wait();

    /// <summary>The training has ended as it was to: the checkpoint that it went on from was not what ended others.</summary>
    public void Complete()
    {
        Wait();
        if (strategy.IsMain && ResumedFrom is { } before) folder.Succeeded(before);
    }

    /// <inheritdoc/>
    public void Dispose()
    {
        writer.Dispose();
        held.Dispose();
    }

    /// <summary>Those of a trainer's fit, which disposes of them when it ends.</summary>
    /// <param name="options">Where, and how many are kept.</param>
    /// <param name="strategy">How the ranks share the work.</param>
    /// <param name="isSuccessor">Whether other ranks of the same job have written there, of which one that is frozen may hold the
    /// lock.</param>
    /// <param name="isNew">Whether the training has learned nothing yet.</param>
    /// <exception cref="IOException">Another job writes there, or has left checkpoints that would be taken for this one's.</exception>
    internal static TrainingCheckpoints Begin(CheckpointOptions options, Strategy strategy, bool isSuccessor, bool isNew)
    {
        var checkpoints = new TrainingCheckpoints(options, strategy, isSuccessor);
        long last = isNew && !options.Resume && strategy.IsMain ? checkpoints.folder.CompletedSteps().FirstOrDefault() : 0;
        if (last == 0) return checkpoints;
        checkpoints.Dispose();
        throw new IOException(
            $"{options.Storage.Name} has the checkpoints of an earlier training, up to step {last}: resume it, or give another folder");
    }

    /// <summary>Finds the checkpoint to go on from. Collective.</summary>
    internal (CheckpointIndex Index, TrainingState State)? Find()
    {
        // The first rank's choice: another may see a folder a little later.
        CheckpointIndex? latest = strategy.IsMain ? folder.Latest(Warn) : null;
        long step = strategy.Others.OfFirst(latest?.Step ?? -1);
        if (step < 0) return null;
        CheckpointIndex index = latest ?? folder.Read(step);
        ResumedFrom = saved = step;
        return found = (index, new CheckpointReader(options.Storage, index).State());
    }

    /// <summary>Gives a rank's parts the values of a state, which may be what <see cref="Find"/> has found. Collective.</summary>
    internal void Take(TrainingState state, IReadOnlyList<StateTensor> parts, nn.Module model)
    {
        CheckpointIndex? index = strategy.IsMain && found?.State == state ? found.Value.Index : null;
        // That it is another model's says nothing against a checkpoint.
        IReadOnlySet<string> taken = LearnedState.Take(
            state, parts, strategy, model, fits: index is null ? null : () => folder.Begin(index.Step));
        if (index is not null && ResumeNotice.Of(index, StrategyName, strategy, taken) is { } notice) Warn(notice);
    }

    /// <inheritdoc cref="Save(nn.Module, optim.Optimizer, TrainingPosition)"/>
    /// <param name="parts">Tells this rank's parts.</param>
    /// <param name="position">Where the training is.</param>
    internal void Save(Func<IReadOnlyList<StateTensor>> parts, TrainingPosition position)
    {
        if (saved == position.TotalSteps) return;
        saved = position.TotalSteps;
        if (!IsWriting) return;
        Hold(othersWait: false);
        CheckpointNote note = options.Note;
        writer.Begin(
            parts(),
            new CheckpointIndex
            {
                Format = CheckpointIndex.FormatName,
                Version = CheckpointIndex.PresentVersion,
                Step = position.TotalSteps,
                Position = position,
                World = new CheckpointWorld(1, StrategyName, note.Mesh),
                Workload = note.Workload,
                Model = note.Model,
                Command = note.Command,
                SkeinVersion = SkeinVersion,
                Files = new Dictionary<string, long>(),
                Tensors = [],
            },
            Finished);
        if (options.IsSynchronous) Wait();
    }

    private string StrategyName => options.Note.Strategy ?? strategy.GetType().Name;

    // Ranks without a group leave it to the first one, which knows all.
    private bool IsWriting => strategy.IsMain || strategy.Others.Groups.Any();

    // On the first rank, from another thread.
    private void Finished(CheckpointIndex index)
    {
        TrainingInstruments.RecordCheckpoint();
        folder.Prune(options.Keep, options.KeepEvery);
        options.Completed?.Invoke(index);
    }

    /// <summary>Takes the place for this job. Ranks that wait for that hear from the first one meanwhile, and so do not give up.</summary>
    private void Hold(bool othersWait)
    {
        if (strategy.IsMain) held.Ask();
        try
        {
            // The place of a successor is its job's already.
            for (bool isHeld = isSuccessor; !isHeld;)
            {
                isHeld = !strategy.IsMain || held.Wait(BetweenSigns);
                if (othersWait) isHeld = strategy.Others.OfFirst(isHeld ? 1 : 0) == 1;
            }
        }
        catch
        {
            held.Dispose();
            throw;
        }
    }

    private void Warn(string message) => options.Warned?.Invoke(message);
}
