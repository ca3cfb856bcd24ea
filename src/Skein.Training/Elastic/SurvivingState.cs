using Skein.Training.Checkpointing;
using Skein.Training.Checkpointing.Transfer;
using static TorchSharp.torch;

namespace Skein.Training.Elastic;

/// <summary>Sends the surviving ranks' training state to all ranks after a membership change, like Horovod's <c>State.sync</c>.</summary>
/// <remarks>
/// Every rank briefly holds the full state, so the job survives a second failure right after the first. The state has two kinds of parts:
/// - "Common" parts are shards and replicated tensors. The ranks compare hashes, and each part goes to the ranks that lack it.
/// - "Per-rank" parts, such as compression residuals, have a different copy on each rank. Every rank gets one reduction of the copies
///   (their mean, or the first copy), for a changed world size. Each copy also moves to the rank that may continue with it. See
///   <see cref="RankCopies"/>.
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
        // A reduction from an earlier recovery is now a common part. It is not computed again, because it includes ranks that were lost
        // since.
        List<StateTensor> reduced = copies.Reduce(except: [.. common.Select(static part => part.Name)]);
        List<StateTensor> localCopies = copies.Redistribute(backups);
        return new TrainingState([common, reduced, localCopies]);
    }

    /// <summary>Gives every rank each shard or replicated tensor that any of the most advanced ranks has. Collective.</summary>
    private static List<StateTensor> ExchangeCommonParts(ProcessGroup group, StateTensor[] commonParts, Func<int, bool> isLatest)
    {
        // 1. Every rank "offers" its parts, by description and hash.
        IEnumerable<Offer> offered = commonParts.Select(static part => new Offer(PartDescription.Of(part), Replicas.Hash(part.Value)));
        Offer[][] offers = RankLists.AllGather([group], offered);
        // Ranks with equal offers share one array, so a thousand replicas need only one set to look up what they have.
        var offerSets = offers.Distinct().ToDictionary(static list => list, static list => list.ToHashSet());
        Dictionary<Offer, Tensor> localValues = [];
        foreach ((Offer offer, StateTensor part) in offers[group.Rank].Zip(commonParts)) localValues.TryAdd(offer, part.Value);

        // 2. The first of the most advanced ranks that offers a part broadcasts it, unless all ranks have the same values already.
        List<StateTensor> parts = [];
        HashSet<string> seenParts = [];
        var barrier = new PeriodicBarrier(group);
        foreach (int sender in Enumerable.Range(0, offers.Length).Where(isLatest).DistinctBy(rank => offers[rank]))
        {
            foreach (Offer offer in offers[sender])
            {
                PartMetadata metadata = offer.Part.Metadata;
                if (!seenParts.Add(metadata.Identity)) continue;
                Tensor value = localValues.GetValueOrDefault(offer) ?? StateMemory.Empty([metadata.Count], metadata.Type);
                parts.Add(offer.Part.With(value));
                if (offerSets.Values.All(set => set.Contains(offer))) continue;
                StateMessages.RingBroadcast(group, value, sender, lacks: rank => !offerSets[offers[rank]].Contains(offer));
                barrier.Add(metadata.Bytes);
            }
        }

        return parts;
    }

    /// <summary>A tensor that a rank has, and the hash of its values.</summary>
    private sealed record Offer(PartDescription Part, ulong Hash);
}
