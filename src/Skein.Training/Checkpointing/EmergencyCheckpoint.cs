using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>Writes a checkpoint from one process's memory, for a job that must stop when its ranks can no longer save together.</summary>
/// <remarks>
/// An instance is created while the job is healthy, so that a save needs only the state. The survivors of an elastic job first combine
/// their state and rebuild lost shards from the in-memory backups, and one of them calls <see cref="Write(TrainingState, RankFiles)"/>. A
/// survivor that cannot coordinate with the others calls <see cref="WriteAlone"/>. Both write nothing if a needed tensor lacks a shard, or
/// if the storage already has an equally good checkpoint.
/// <para>A checkpoint that one rank writes lacks the other ranks' random generators and compression residuals. After a crash, a lossy
/// strategy repeats the work that it had not shared, such as a round of local SGD. With streams, in an elastic job or after an earlier
/// SIGTERM, it may skip the lost worker's part instead.</para>
/// <para>The callers decide when to save:</para>
/// <list type="bullet">
/// <item>After a signal, a worker with the full model saves alone if a rank dies or freezes. So does a worker of <c>skein train</c> that is
/// still reading data a second after the signal. A SIGTERM before training has started exits with 130.</item>
/// <item>Elastic survivors also save during a recovery, unless shards are missing or the model has diverged.</item>
/// <item>A failed job that is not elastic saves, except in three cases, where it reports its lost steps: a sharded model has lost a part;
/// <c>--checkpoint-every</c> has already saved a checkpoint, which resumes bit for bit; or <c>--verify-replicas</c> has not yet checked the
/// last step.</item>
/// <item>With ZeRO stage 1 or 2 and no checkpoint yet, a survivor saves the weights without the optimizer's state and the best epoch,
/// unless it was gathering an update.</item>
/// <item>After a failure during scoring, the survivors save the finished fit, or in an elastic job store the model themselves.</item>
/// </list>
/// </remarks>
/// <param name="Options">The job's checkpoint settings.</param>
/// <param name="CreateIndex">Returns the index, without tensors, for a position.</param>
/// <param name="Parameters">
/// The names of all ranks' sharded parameters. Without them, the loss of a whole pipeline stage would go unnoticed.
/// </param>
internal sealed record EmergencyCheckpoint(
    CheckpointOptions Options, Func<TrainingPosition, CheckpointIndex> CreateIndex, IReadOnlyCollection<string> Parameters)
{
    /// <summary>The names of the tensors that ranks exchange, but that a checkpoint does not store.</summary>
    public IReadOnlyCollection<string> Unstored { get; init; } = [];

    /// <summary>
    /// Gives an instance to new ranks, so that they can save before they have read the data, and returns this rank's. Collective.
    /// </summary>
    /// <param name="group">The process group.</param>
    /// <param name="local">This rank's instance, or null.</param>
    /// <param name="options">The checkpoint options of a rank without an instance; null if they are not known yet.</param>
    public static EmergencyCheckpoint? Broadcast(ProcessGroup group, EmergencyCheckpoint? local, CheckpointOptions? options)
    {
        bool[] areKnown = group.GatherObjects(local is not null);
        int sender = Array.IndexOf(areKnown, true);
        if (sender < 0 || !areKnown.Contains(false)) return local;
        Template? sent = group.Rank == sender ? new(local!.CreateIndex(default), [.. local.Parameters], [.. local.Unstored]) : null;
        Template template = group.GatherObjects(sent)[sender]!;
        if (local is not null || options is null) return local;
        return new(options, position => template.Index with { Step = position.TotalSteps, Position = position }, template.Parameters)
        {
            Unstored = template.Unstored,
        };
    }

    /// <summary>Returns the training position that is recorded in a state.</summary>
    public static TrainingPosition PositionOf(TrainingState state) => TrainingPosition.OfNumbers(state.Numbers("position"));

    /// <summary>
    /// Writes the state for all survivors. <paramref name="copies"/> supplies the other ranks' per-rank state, such as their residuals.
    /// </summary>
    /// <returns>The step that is saved; null, after a warning, if the state is incomplete or the storage fails.</returns>
    public long? Write(TrainingState state, RankFiles? copies = null) => Write(state, PositionOf(state), acceptsLaterStep: false, copies);

    /// <summary>Writes the state without knowing what the other survivors do, unless the storage has that step or a later one.</summary>
    /// <inheritdoc cref="Write(TrainingState, RankFiles)"/>
    public long? WriteAlone(TrainingState state, TrainingPosition position) => Write(state, position, acceptsLaterStep: true);

    private long? Write(TrainingState state, TrainingPosition position, bool acceptsLaterStep, RankFiles? copies = null)
    {
        CheckpointIndex baseIndex = CreateIndex(position) with { IsAutomatic = Options.IsAutomatic, IsOptional = Options.IsStopOptional };
        state = DropLostOptionalTensors(state);
        if (FindIncompleteTensor(state) is { } name)
        {
            Options.Warn($"the checkpoint of step {baseIndex.Step} was not written: no surviving rank has all of '{name}'");
            return null;
        }

        // The state may hold several survivors' versions of a tensor, and only those that match the first are saved, as in a restore from
        // memory. Shapes differ if a growing tensor, such as the loss history, is one entry longer on some survivors. Copy counts differ if
        // the state has both the mean of per-rank copies, which comes first, and a few of those copies.
        StateTensor[] parts =
        [
            .. state.InMemory.Where(part => !Unstored.Contains(part.Name))
                .Where(part => part.Placement.Slice.Shape.SequenceEqual(state[part.Name][0].Placement.Slice.Shape))
                .Where(part => part.Placement.Count == state[part.Name][0].Placement.Count),
        ];
        var folder = new CheckpointFolder(Options.Storage);
        try
        {
            CheckpointIndex? existing = folder.IsUsable(baseIndex.Step) ? folder.TryRead(baseIndex.Step) : null;
            if (existing is not null && !ShouldReplace(state, existing)) return baseIndex.Step;
            if (existing is { IsAutomatic: false }) baseIndex = baseIndex with { IsAutomatic = false };
            CheckpointIndex? latest = acceptsLaterStep ? folder.FindLatestIntact(static _ => { }) : null;
            if (latest?.Step > baseIndex.Step) return latest.Step;
            folder.RotateAndReport(WriteFiles(folder, baseIndex, parts, copies), Options);
            return baseIndex.Step;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            Options.Warn($"the checkpoint of step {baseIndex.Step} was not written: {error.Message}");
            return null;
        }
    }

    private static CheckpointIndex WriteFiles(CheckpointFolder folder, CheckpointIndex baseIndex, StateTensor[] parts, RankFiles? copies)
    {
        PartMetadata[][] files = copies is { Parts.Length: > 0 } ? [.. copies.Parts] : [[]];
        HashSet<string> fetched = [.. files.SelectMany(static file => file).Select(static part => part.Name)];
        StateTensor[] local = Array.FindAll(parts, part => !fetched.Contains(part.Name));
        files[0] = [.. local.Select(PartMetadata.Of), .. files[0]];
        // Even if the survivors have chosen one writer, another may time out waiting for it, and save the same step alone.
        return folder.WriteAll(baseIndex, files, ValueOf, hasConcurrentWriters: true);

        // The first file starts with this rank's parts. All other values are fetched from the ranks that hold them.
        Tensor ValueOf(int file, int part) => file == 0 && part < local.Length ? local[part].Value : copies!.Fetch(file, files[file][part]);
    }

    /// <summary>
    /// Returns whether the state has trained on more samples than a checkpoint of the same step. That happens with asynchronous workers,
    /// where one slow worker holds the step back however far the others have trained.
    /// </summary>
    private bool ShouldReplace(TrainingState state, CheckpointIndex existing)
    {
        long samples = TrainedRanges.CountSamples(state);
        if (samples == 0) return false;
        try
        {
            TrainingState saved = new Checkpoint(Options.Storage, existing).State;
            // A lost server has taken the optimizer's state with it, so that checkpoint has the last copy.
            if (HasOptimizerState(saved) && !HasOptimizerState(state)) return false;
            return samples > TrainedRanges.CountSamples(saved);
        }
        catch (Exception error) when (error is IOException or InvalidDataException)
        {
            // It is damaged, or another survivor has just replaced it.
            return true;
        }
    }

    private static bool HasOptimizerState(TrainingState state) =>
        state.Names.Any(static name => name.StartsWith("optimizer.", StringComparison.Ordinal));

    /// <summary>Returns a tensor with a missing shard, or null. Saving it would let rotation delete a good checkpoint.</summary>
    private string? FindIncompleteTensor(TrainingState state) =>
        Parameters.Select(static name => StateTensor.NameOf("model", name)).FirstOrDefault(name => state[name].Count == 0)
        ?? state.Names.FirstOrDefault(name => !IsComplete(state[name]));

    /// <summary>Removes the incomplete tensors that a resume can do without.</summary>
    private static TrainingState DropLostOptionalTensors(TrainingState state)
    {
        StateTensor[] retained = [.. state.InMemory.Where(part => !part.IsExpendable || IsComplete(state[part.Name]))];
        return new([retained]);
    }

    private static bool IsComplete(IReadOnlyList<SavedPart> parts) =>
        Reshard.Covers(Placement.Whole(parts[0].Placement.Slice.Shape), parts);

    /// <summary>The per-rank state of all ranks: the parts of each file, and a function that fetches one part of a file.</summary>
    internal sealed record RankFiles(PartMetadata[][] Parts, Func<int, PartMetadata, Tensor> Fetch);

    /// <summary>The message of <see cref="Broadcast"/>.</summary>
    private sealed record Template(CheckpointIndex Index, string[] Parameters, string[] Unstored);
}
