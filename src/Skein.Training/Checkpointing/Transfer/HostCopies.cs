using System.Globalization;

namespace Skein.Training.Checkpointing.Transfer;

/// <summary>
/// Stores per-rank state on each host's disk, for jobs of more than eight ranks without shared storage. <em>Per-rank state</em> is a tensor
/// of which each rank has a different <em>copy</em>, such as a compression residual. Sending all copies to rank 0, which writes the
/// checkpoint of such a job, would make its traffic grow with the number of hosts.
/// </summary>
/// <remarks>
/// <list type="bullet">
/// <item>To save, <see cref="SplitOffRankState"/> puts only the copies' reduction, such as their mean, into the checkpoint. Each rank
/// writes its copy to a local folder <c>rank-state-STEP-TAG-RANK</c>, in the format of a checkpoint. The random <em>tag</em> is also in the
/// checkpoint's index, and tells these folders from those of another save of the same step.</item>
/// <item>To resume, <see cref="AddRankState"/> finds the folders, and sends each copy to its rank. The same hosts thus resume exactly, in
/// any order. If one host's disk is gone, all ranks continue from the mean, with a warning.</item>
/// </list>
/// Each save deletes the folders whose checkpoint is gone, so the last ones stay after a run. <c>skein checkpoint verify</c> also checks
/// the copies on the checkpoint's host, and <c>reshard</c> writes only the mean.
/// </remarks>
/// <param name="group">The process group, in which each rank has the full model.</param>
/// <param name="storage">This host's storage.</param>
/// <param name="warn">Receives the reason why a resume is not exact.</param>
internal sealed class HostCopies(ProcessGroup group, CheckpointStorage storage, Action<string> warn)
{
    // Up to this many ranks, the first one stores all copies, and its disk alone resumes exactly.
    private const int MaxRelayedRanks = 8;

    private const string Prefix = "rank-state-";

    /// <summary>Returns null if the ranks are few, or shard the model.</summary>
    public static HostCopies? Create(Strategy strategy, CheckpointStorage storage, Action<string> warn)
    {
        ProcessGroup[] groups = [.. strategy.Others.Groups.Where(static group => group.WorldSize > 1)];
        return groups is [{ WorldSize: > MaxRelayedRanks } all] && !strategy.ShardsParameters ? new(all, storage, warn) : null;
    }

    /// <summary>
    /// Replaces the per-rank state in a checkpoint's parts by its reduction. Returns null if that state is small. Collective.
    /// </summary>
    /// <param name="parts">This rank's shards and copies of all state tensors.</param>
    /// <param name="baseIndex">The index without files and tensors.</param>
    public SplitState? SplitOffRankState(IReadOnlyList<StateTensor> parts, CheckpointIndex baseIndex)
    {
        // A copy is large if it has one element for each element of a parameter.
        bool hasLargeCopies = parts.Any(static part => part.Placement.IsRankCopy && part.FollowsParameter);
        if (!ValueCollectives.AllTrue(group, hasLargeCopies)) return null;

        RankProposal[] proposals = group.GatherObjects(new RankProposal($"{Guid.NewGuid():N}"[..8], ListSteps()));
        baseIndex = baseIndex with { RankState = proposals[0].Tag };
        // Copies are retained for every step that any host has, because an earlier attempt's first rank may have been on another host.
        bool areStepsKnown = proposals.All(static proposal => proposal.Steps is not null);
        long[]? steps = areStepsKnown ? [baseIndex.Step, .. proposals.SelectMany(static rank => rank.Steps!).Distinct()] : null;
        StateTensor[] local = [.. parts.Where(static part => part.Placement.IsRankCopy).Select(static part => part.Copy())];
        var copies = RankCopies.AllGather(group, local);
        List<StateTensor> reduced = copies.Reduce(except: [], needsValues: static rank => rank == 0);
        IEnumerable<StateTensor> common = parts.Where(static part => !part.Placement.IsRankCopy);
        StateTensor[] checkpointParts = [.. common, .. group.Rank == 0 ? reduced : []];
        return new(checkpointParts, baseIndex, reduced, WriteLocal: () => Write(local, baseIndex, steps));
    }

    /// <summary>Adds this rank's per-rank state to a checkpoint, if the hosts still have that of all ranks. Collective.</summary>
    public Checkpoint AddRankState(Checkpoint checkpoint)
    {
        CheckpointIndex index = checkpoint.Index;
        if (index.RankState is null || index.World.Size != group.WorldSize) return checkpoint;
        // 1. Each copy is read by a rank whose host has its folder.
        int[] readers = ChooseReaders(index);
        List<StateTensor> read = [];
        int lost = Array.IndexOf(readers, -1);
        string? problem = lost >= 0 ? $"no host has {storage.Name}/{FolderOf(index, lost)}" : null;
        for (int owner = 0; owner < readers.Length && problem is null; owner++)
        {
            if (readers[owner] == group.Rank) problem = Read(FolderOf(index, owner), read);
        }

        // 2. If any copy is missing or damaged, no rank uses its copy.
        problem = group.GatherObjects(problem).OfType<string>().FirstOrDefault();
        if (problem is not null && group.Rank == 0)
        {
            warn($"{problem}; all ranks continue from the mean of their state, so the result differs slightly from an uninterrupted run");
        }

        // 3. The readers send each copy to the rank that saved it.
        List<StateTensor> local = [];
        if (problem is null) local = RankCopies.AllGather(group, read).Redistribute(backups: 0);
        StateMemory.Release(read, local);
        return checkpoint.ReplaceParts(local.GroupBy(static part => part.Parameter, (name, parts) =>
            (name, checkpoint.State[name].Concat(parts.Select(static part => new PartInMemory(part))))));
    }

    /// <summary>Deletes a host's copies of all steps but the given ones.</summary>
    public static void DeleteAllExcept(CheckpointStorage storage, IEnumerable<long> retainedSteps)
    {
        string[] prefixes = [.. retainedSteps.Select(PrefixOf)];
        foreach (string folder in storage.Folders().Where(static folder => folder.StartsWith(Prefix, StringComparison.Ordinal)))
        {
            if (storage.IsLink(folder) || prefixes.Any(prefix => folder.StartsWith(prefix, StringComparison.Ordinal))) continue;
            storage.Delete(folder, [.. storage.Files(folder).Keys]);
        }
    }

    /// <summary>Lists the folders with a checkpoint's completed copies that are on this host.</summary>
    public static IEnumerable<string> ListFolders(CheckpointStorage storage, CheckpointIndex index)
    {
        if (index.RankState is null) return [];
        return storage.Folders()
            .Where(folder => folder.StartsWith(PrefixOf(index), StringComparison.Ordinal))
            .Where(folder => storage.Files(folder).ContainsKey(CheckpointIndex.FileName));
    }

    private static string PrefixOf(long step) => string.Create(CultureInfo.InvariantCulture, $"{Prefix}{step:D8}-");

    private static string PrefixOf(CheckpointIndex index) => $"{PrefixOf(index.Step)}{index.RankState}-";

    private static string FolderOf(CheckpointIndex index, int rank) => $"{PrefixOf(index)}{rank}";

    private long[]? ListSteps()
    {
        try
        {
            return [.. new CheckpointFolder(storage).Steps()];
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // Writing reports what is wrong with the disk.
            return null;
        }
    }

    /// <summary>
    /// Returns, for each rank's copy, the rank that reads it; -1 if no host has it. A rank may be on another host than when it saved.
    /// Collective.
    /// </summary>
    private int[] ChooseReaders(CheckpointIndex index)
    {
        HashSet<string> folders = [.. storage.Folders()];
        int[] ranks = [.. Enumerable.Range(0, group.WorldSize)];
        int[][] visible = RankLists.AllGather([group], ranks.Where(owner => folders.Contains(FolderOf(index, owner))));
        // A rank reads its former copy if that is on its host. Any other copy goes to the least busy rank that can see it.
        int[] readers = Array.ConvertAll(ranks, owner => visible[owner].Contains(owner) ? owner : -1);
        int[] loads = Array.ConvertAll(readers, static reader => reader < 0 ? 0 : 1);
        foreach (int owner in ranks.Where(owner => readers[owner] < 0))
        {
            readers[owner] = ranks.Where(rank => visible[rank].Contains(owner)).OrderBy(rank => loads[rank]).FirstOrDefault(-1);
            if (readers[owner] >= 0) loads[readers[owner]]++;
        }

        return readers;
    }

    /// <summary>
    /// Adds the tensors in a folder to <paramref name="parts"/>, each with its name in the checkpoint as its
    /// <see cref="StateTensor.Parameter"/>. Returns the reason for a failure, or null.
    /// </summary>
    private string? Read(string folder, List<StateTensor> parts)
    {
        try
        {
            TrainingState state = Checkpoint.OpenFolder(storage, folder).State;
            foreach (string name in state.Names)
            {
                parts.AddRange(state[name].Select(part => new StateTensor("", name, part.Read(), part.Placement)));
            }

            return null;
        }
        catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
        {
            return error.Message;
        }
    }

    /// <summary>
    /// Writes this rank's copy, disposes its tensors, and deletes the host's obsolete copies. A failure is only a warning.
    /// </summary>
    private void Write(StateTensor[] parts, CheckpointIndex baseIndex, long[]? retainedSteps)
    {
        var plan = CheckpointPlan.Create([Array.ConvertAll(parts, PartMetadata.Of)]);
        using var stagedFile = new StagedFile(plan.ListSlices(0));
        stagedFile.CopyValues(part => parts[part].Value);
        foreach (StateTensor part in parts) part.Value.Dispose();
        var emptyIndex = CheckpointIndex.Empty(baseIndex.Position, baseIndex.World.Strategy);
        CheckpointIndex index = plan.BuildIndex(emptyIndex, [new(stagedFile.Length, stagedFile.ComputeChecksums())]);
        string folder = FolderOf(baseIndex, group.Rank);
        try
        {
            if (group.LocalRank == 0 && retainedSteps is not null) DeleteAllExcept(storage, retainedSteps);
            storage.Write(folder, plan.FileOf(0), stagedFile.Open());
            storage.Write(folder, CheckpointIndex.FileName, new MemoryStream(index.Write()));
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            warn($"rank {group.Rank} could not save its own state, so step {baseIndex.Step} will resume from the ranks' mean: "
                + error.Message);
        }
    }

    /// <summary>A rank's state, split into the parts for the checkpoint and the per-rank state for its host's disk.</summary>
    /// <param name="Parts">This rank's parts of the checkpoint.</param>
    /// <param name="Index">The checkpoint's index, with the tag of the copies.</param>
    /// <param name="Reduced">The tensors to dispose once the parts are copied.</param>
    /// <param name="WriteLocal">Writes this rank's per-rank state, on any thread.</param>
    internal sealed record SplitState(StateTensor[] Parts, CheckpointIndex Index, List<StateTensor> Reduced, Action WriteLocal);

    /// <summary>A rank's proposal for the tag of the copies, and the steps of the checkpoints on its host; null if unknown.</summary>
    private sealed record RankProposal(string Tag, long[]? Steps);
}
