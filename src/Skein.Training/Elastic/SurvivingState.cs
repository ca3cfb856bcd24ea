using Skein.Collectives;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.Elastic;

/// <summary>Sends the surviving ranks' training state to all ranks after a membership change, like Horovod's <c>State.sync</c>.</summary>
/// <remarks>
/// Every rank briefly holds the full state, so the job survives a second failure right after the first. Ranks compare hashes, and a tensor
/// goes only to those that lack it. Per-rank state, such as compression residuals, is reduced instead (<see cref="RankCopies"/>).
/// </remarks>
internal static class SurvivingState
{
    /// <summary>Gives every rank the state of the ranks that have completed the most steps. Collective.</summary>
    /// <param name="group">The new process group.</param>
    /// <param name="localParts">This rank's tensors, contiguous in host memory; empty if it is new.</param>
    /// <param name="steps">The last step that this rank has completed.</param>
    /// <param name="backups">The number of further ranks that store each copy of per-rank state as a backup.</param>
    /// <returns>Null if no rank has a state.</returns>
    public static TrainingState? Exchange(ProcessGroup group, IReadOnlyList<StateTensor> localParts, long steps, int backups = 0)
    {
        long[] stepsOfRanks = group.GatherObjects(localParts.Count == 0 ? -1 : steps);
        long latest = stepsOfRanks.Max();
        if (latest < 0) return null;

        StateTensor[] commonParts = [.. localParts.Where(static part => !part.Placement.IsRankCopy)];
        List<StateTensor> common = ExchangeCommonParts(group, commonParts, rank => stepsOfRanks[rank] == latest);
        var copies = RankCopies.AllGather(group, steps == latest ? localParts : []);
        // The reduction of an earlier recovery includes the ranks that were lost since.
        List<StateTensor> reduced = copies.Reduce(except: [.. common.Select(static part => part.Name)]);
        List<StateTensor> localCopies = copies.Redistribute(backups);
        return new TrainingState([common, reduced, localCopies]);
    }

    /// <summary>Gives every rank each shard or replicated tensor that any of the most advanced ranks has. Collective.</summary>
    private static List<StateTensor> ExchangeCommonParts(ProcessGroup group, StateTensor[] commonParts, Func<int, bool> isLatest)
    {
        IEnumerable<Offer> offered = commonParts.Select(static part => new Offer(PartDescription.Of(part), Replicas.Hash(part.Value)));
        Offer[][] offers = RankLists.AllGather([group], offered);
        // Ranks with equal offers share one array, so there is one set for each distinct list.
        Dictionary<Offer[], HashSet<Offer>> sets = offers.Distinct().ToDictionary(static list => list, static list => list.ToHashSet());
        Dictionary<Offer, Tensor> values = [];
        foreach ((Offer offer, StateTensor part) in offers[group.Rank].Zip(commonParts)) values.TryAdd(offer, part.Value);

        List<StateTensor> parts = [];
        HashSet<string> seen = [];
        var barrier = new PeriodicBarrier(group);
        foreach (int sender in Enumerable.Range(0, offers.Length).Where(isLatest).DistinctBy(rank => offers[rank]))
        {
            foreach (Offer offer in offers[sender])
            {
                PartMetadata metadata = offer.Part.Metadata;
                if (!seen.Add(metadata.Identity)) continue;
                Tensor value = values.GetValueOrDefault(offer) ?? StateMemory.Empty([metadata.Count], metadata.Type);
                parts.Add(offer.Part.With(value));
                if (sets.Values.All(set => set.Contains(offer))) continue;
                StateMessages.RingBroadcast(group, value, sender, lacks: rank => !sets[offers[rank]].Contains(offer));
                barrier.Add(metadata.Bytes);
            }
        }

        return parts;
    }

    /// <summary>A tensor that a rank has, and the hash of its values.</summary>
    private sealed record Offer(PartDescription Part, ulong Hash);
}
