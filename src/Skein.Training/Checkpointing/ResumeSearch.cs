using Skein.Training.Checkpointing.Transfer;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>The checkpoint that all ranks resume from.</summary>
/// <param name="Checkpoint">The checkpoint.</param>
/// <param name="IsNamed">Whether the checkpoint is <see cref="CheckpointOptions.ResumeFrom"/>, instead of the run's latest.</param>
/// <param name="IsFinished">Whether the run that wrote it has stored its model.</param>
internal sealed record ResumePoint(Checkpoint Checkpoint, bool IsNamed, bool IsFinished);

/// <summary>
/// Finds the checkpoint from which all ranks resume:
/// <list type="number">
/// <item>One rank, the <em>chooser</em>, picks the run's latest checkpoint or the one that <c>--resume-from</c> names.</item>
/// <item>It sends its choice to the other ranks, because they may see a shared folder a little later, and so would choose another.</item>
/// <item>With shared storage, the ranks verify the checkpoint together. Otherwise the chooser sends it to them.</item>
/// <item>If the checkpoint is damaged, the search repeats among the earlier ones. Without any, an implied resume starts a new run.</item>
/// </list>
/// The chooser is rank 0 or, if the hosts share no storage, the rank whose disk has the latest checkpoint.
/// </summary>
/// <remarks>
/// A checkpoint is also skipped if it has non-finite weights, or if two jobs have crashed after resuming from it. With both <c>--resume</c>
/// and <c>--resume-from</c>, the run's latest checkpoint is preferred to one from elsewhere.
/// </remarks>
/// <param name="options">The run's options.</param>
/// <param name="strategy">The strategy that trains the model.</param>
/// <param name="groups">The strategy's groups of more than one rank.</param>
/// <param name="relay">The relay between the hosts' disks; null if all ranks see the same storage.</param>
internal sealed class ResumeSearch(CheckpointOptions options, Strategy strategy, ProcessGroup[] groups, FileRelay? relay)
{
    // A choice travels as one number: the step, shifted left by FlagBits, and flags. Named and Finished are those of ResumePoint, and
    // HasEarlier means that there is an earlier checkpoint to fall back to. None means that there is no checkpoint at all.
    private const long None = -1, Named = 1, Finished = 2, HasEarlier = 4;
    private const int FlagBits = 3;

    private readonly CheckpointFolder folder = new(options.Storage);
    private readonly ResumeChoice resumeChoice = new(options);

    /// <summary>Returns the checkpoint; null if there is none. Collective.</summary>
    /// <param name="isSuccessor">
    /// Whether an elastic job continues after a membership change, and so has already used any named checkpoint.
    /// </param>
    /// <param name="order">The job's data; null if it is not known.</param>
    public ResumePoint? Find(bool isSuccessor, SampleOrder? order)
    {
        bool prefersLatest = isSuccessor || PrefersLatest();
        // Each damaged checkpoint lowers this bound on the steps, and the search repeats.
        long below = long.MaxValue;
        while (true)
        {
            (int chooser, bool isChooser) = relay is null ? (0, strategy.IsMain) : FindChooser(prefersLatest, below);
            (Checkpoint? local, long choice) = isChooser ? Choose(prefersLatest, below, order) : (null, None);
            if (relay is null) choice = strategy.Others.BroadcastFromFirst(choice);
            else choice = ValueCollectives.AllGather(groups, choice).Values[chooser];
            if (choice == None) return null;

            long step = choice >> FlagBits;
            bool isNamed = (choice & Named) != 0;
            bool hasEarlier = (choice & HasEarlier) != 0;
            Checkpoint? prepared = relay is null
                ? PrepareFromSharedStorage(local ?? Open(step, isNamed), hasEarlier)
                : ReceiveFromChooser(chooser, local, hasEarlier);
            if (prepared is not null) return new(prepared, isNamed, IsFinished: (choice & Finished) != 0);

            // Mark the damaged checkpoint, so that later resumes skip it too.
            if (isChooser) folder.Supersede(step);
            below = step;
        }
    }

    /// <summary>
    /// Returns whether the run's latest checkpoint takes precedence over a named one, as it does when a restarted job has already rolled
    /// back to the named one. Without shared storage, any host may have the record of that rollback.
    /// </summary>
    private bool PrefersLatest()
    {
        if (relay is null) return strategy.IsMain && resumeChoice.PrefersLatest();
        return ValueCollectives.AllGather(groups, resumeChoice.PrefersLatest()).Values.Contains(true);
    }

    /// <summary>Runs on the chooser. Returns a checkpoint, and the number that describes this choice to the other ranks.</summary>
    private (Checkpoint? Checkpoint, long Choice) Choose(bool prefersLatest, long below, SampleOrder? order)
    {
        if (prefersLatest && resumeChoice.FindLatest(options.Warn, below) is { } latest)
        {
            bool isFinished = folder.IsFinished(latest.Step);
            if (TryReplaceRun(latest, order) || (isFinished && TryStartNewRun(latest, order))) return (null, None);
            bool hasEarlier = folder.FindLatestIntact(static _ => { }, latest.Step) is not null;
            long flags = (isFinished ? Finished : 0) | (hasEarlier ? HasEarlier : 0);
            return (new Checkpoint(options.Storage, latest), (latest.Step << FlagBits) | flags);
        }

        Checkpoint? named = options.ResumeFrom?.Open();
        return (named, named is null ? None : (named.Index.Step << FlagBits) | Named);
    }

    private Checkpoint Open(long step, bool isNamed) =>
        isNamed ? options.ResumeFrom!.Open(step) : new Checkpoint(options.Storage, folder.Read(step));

    /// <summary>Deletes the run's checkpoints if they can never be continued, as after a program's rows have changed.</summary>
    private bool TryReplaceRun(CheckpointIndex latest, SampleOrder? order)
    {
        string? changedRows = latest.Order is { } earlier ? order?.DescribeChangeSince(earlier) : null;
        if (options.Job?.ExplainNewRun(latest, changedRows) is not { } change) return false;
        folder.DeleteAll();
        options.Warn($"{change} since step {latest.Step} in {options.Storage.Name}, so a new run starts and replaces its checkpoints");
        return true;
    }

    /// <summary>
    /// Returns whether the data has changed since a run finished, so that a new run starts instead of resuming it. A command that runs
    /// daily finds the previous day's finished run, whose checkpoints would otherwise refuse the new data.
    /// </summary>
    private bool TryStartNewRun(CheckpointIndex finished, SampleOrder? order)
    {
        // Case 1: the job does not extend the run, and no user has asked for the run's checkpoints. A new run supersedes them when it
        // starts, so they need not be deleted here.
        bool isOnlyAutomatic = options.ResumeFrom is null && options.Job?.Extends(finished) == false && folder.AreAllAutomatic();
        if (isOnlyAutomatic) return finished.Order is { } earlier && order?.DescribeChangeSince(earlier) is not null;

        // Case 2: the job repeats the finished run's command, and the rows have changed.
        if (options.Job?.Repeats(finished) != true || order?.DescribeChangedRows(finished) is not { } change) return false;
        folder.DeleteAll();
        options.Warn($"{change} since the run in {options.Storage.Name} finished, so a new run starts and replaces its checkpoints");
        return true;
    }

    /// <summary>Prepares a checkpoint that all ranks can read. Returns null to skip a damaged one.</summary>
    private Checkpoint? PrepareFromSharedStorage(Checkpoint checkpoint, bool hasEarlier)
    {
        // If there is nothing to fall back to, loading reports any damage.
        if (CanFallBack(hasEarlier) && !Verify(checkpoint, hasEarlier)) return null;
        return groups is [var group] && !strategy.ShardsParameters ? AverageCopies(checkpoint, group) : checkpoint;
    }

    /// <summary>Sends the chooser's checkpoint to the other ranks. Returns null to skip a damaged one.</summary>
    private Checkpoint? ReceiveFromChooser(int chooser, Checkpoint? local, bool hasEarlier)
    {
        (Checkpoint checkpoint, string? damage) = new CheckpointDelivery(groups, chooser, strategy).Run(local, options.Storage);
        if (damage is null) return checkpoint;
        if (!CanFallBack(hasEarlier)) throw new InvalidDataException(damage);
        WarnOfFallback(damage, hasEarlier);
        return null;
    }

    /// <summary>
    /// If the world size has changed, replaces the saved ranks' copies of a tensor such as a compression residual by their mean. The ranks
    /// compute it together, so that each copy is read by one rank instead of by all. Collective.
    /// </summary>
    private static Checkpoint AverageCopies(Checkpoint checkpoint, ProcessGroup group)
    {
        SavedTensor[] tensors = [.. checkpoint.Index.Tensors.Where(NeedsMean)];
        List<Tensor> means = CopyMean.Compute(group, tensors.Select(DescribeMean));
        return checkpoint.ReplaceParts(tensors.Zip(means, static (tensor, mean) =>
            (tensor.Name, (IEnumerable<SavedPart>)[new PartInMemory(mean, new(TensorSlice.Whole(tensor.Shape), StateRule.Averaged))])));

        // A tensor that is larger than the files is damaged, which loading reports without allocating it.
        bool NeedsMean(SavedTensor tensor) => tensor is { StateRule: StateRule.Averaged, Copies: > 1 }
            && tensor.Copies != group.WorldSize && tensor.Bytes <= checkpoint.Index.Bytes;

        CopyMean DescribeMean(SavedTensor tensor)
        {
            int[] copies = [.. tensor.Slices.Select(static slice => slice.Copy).Distinct().Order()];
            int[] readers = [.. copies.Select((_, position) => (int)((long)position * group.WorldSize / copies.Length))];
            long count = TensorSlice.Whole(tensor.Shape).Count;
            return new(count, tensor.Type, readers, position => checkpoint.Read(tensor.Name, copies[position])!.reshape(count));
        }
    }

    private bool CanFallBack(bool hasEarlier) => hasEarlier || options.IsResumeImplied;

    private void WarnOfFallback(string damage, bool hasEarlier)
    {
        string outcome = hasEarlier ? "falling back to the checkpoint before it" : "there is no other checkpoint, so a new run starts";
        if (strategy.IsMain) options.Warn($"{damage}; {outcome}");
    }

    /// <summary>Returns whether every byte is intact, before any of them changes the model. Each rank reads a fraction.</summary>
    private bool Verify(Checkpoint checkpoint, bool hasEarlier)
    {
        // Without a process group, the first rank verifies everything.
        bool reads = strategy.IsMain || groups.Length > 0;
        (int rank, IReadOnlyList<bool> readers) = ValueCollectives.AllGather(groups, reads);
        string local = reads ? checkpoint.FindDamage(rank, readers.Count) ?? "" : "";
        string? damage = ValueCollectives.AllGather(groups, local).Values.FirstOrDefault(static message => message.Length > 0);
        if (damage is not null) WarnOfFallback(damage, hasEarlier);
        return strategy.Others.BroadcastFromFirst(damage is null ? 1 : 0) == 1;
    }

    /// <summary>Returns the rank whose disk has the latest checkpoint, since rank 0 may have moved to another host. Collective.</summary>
    private (int Rank, bool IsThis) FindChooser(bool prefersLatest, long below)
    {
        long localStep = prefersLatest ? resumeChoice.FindLatest(static _ => { }, below)?.Step ?? -1 : -1;
        (int rank, IReadOnlyList<long> steps) = ValueCollectives.AllGather(groups, localStep);
        int chooser = steps.Index().MaxBy(static step => step.Item).Index;
        return (chooser, chooser == rank);
    }
}
