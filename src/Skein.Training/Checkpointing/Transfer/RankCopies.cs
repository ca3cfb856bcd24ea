using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Tracks, reduces and redistributes per-rank state after the ranks have changed. Per-rank state is state of which each rank has a
/// different copy, such as compression residuals and local SGD's weights. A bundle is one former rank's tensors with one resharding rule.
/// </summary>
/// <remarks>
/// The new ranks' strategy does not exist yet, so a rank gets whatever that may ask for: the reduction of all copies, and the copy of the
/// former rank with its number. No copy is dropped, because the former world size may return before the next step.
/// </remarks>
/// <param name="group">The current ranks.</param>
/// <param name="local">The tensors of the bundles that this rank holds.</param>
/// <param name="allBundles">The bundles of all ranks, from <see cref="AllGather"/>.</param>
internal sealed class RankCopies(ProcessGroup group, Dictionary<RankCopies.Label, StateTensor[]> local, RankCopies.Bundle[] allBundles)
{
    /// <summary>The bundles of all ranks, in the order of the copies.</summary>
    public IReadOnlyList<Bundle> Bundles => allBundles;

    /// <summary>The copies that this rank had before any were moved.</summary>
    public IEnumerable<StateTensor> LocalParts => local.Values.SelectMany(static parts => parts);

    /// <summary>All-gathers the descriptions of the per-rank state among the ranks' parts. No values move yet. Collective.</summary>
    public static RankCopies AllGather(ProcessGroup group, IEnumerable<StateTensor> parts)
    {
        Dictionary<Label, StateTensor[]> local = parts.Where(static part => part.Placement.IsRankCopy).GroupBy(Label.Of)
            .ToDictionary(static bundle => bundle.Key, static bundle => bundle.DistinctBy(PartDescription.Of).ToArray());
        Label[][] labels = group.GatherObjects(local.Keys.ToArray());
        PartDescription[][][] contents = RankLists.AllGather([group], local.Values.Select(Describe));

        Dictionary<Label, Bundle> bundles = [];
        foreach ((int rank, Label[] labelsOfRank) in labels.Index())
        {
            foreach ((Label label, PartDescription[] content) in labelsOfRank.Zip(contents[rank]))
            {
                bundles.TryAdd(label, new(label, content, []));
                bundles[label].Holders.Add(rank);
            }
        }

        IEnumerable<Bundle> ordered = bundles.Values.OrderBy(static bundle => (bundle.Label.Copy, bundle.Label.Owner));
        return new(group, local, [.. ordered]);

        static PartDescription[] Describe(StateTensor[] bundle) =>
            Array.ConvertAll(bundle, static part => PartDescription.Of(part).ShiftCopy(-part.Placement.Index));
    }

    /// <summary>
    /// Returns each tensor's reduction, which the caller owns: the mean of the copies, or the first copy, as its rule says. Collective.
    /// </summary>
    /// <param name="except">The names of the tensors to leave out.</param>
    /// <param name="needsValues">Returns whether a rank needs the values; null for all ranks.</param>
    public List<StateTensor> Reduce(HashSet<string> except, Func<int, bool>? needsValues = null)
    {
        List<Source>[] averaged = ListSources(StateRule.Averaged, except);
        List<Tensor> means = CopyMean.Compute(group, averaged.Select(DescribeMean), needsValues);
        List<StateTensor> reduced = [.. averaged.Zip(means, static (sources, mean) => AsReduction(sources[0].Part, mean))];
        foreach (Source first in ListSources(StateRule.PerRank, except).Select(static sources => sources[0]))
        {
            Tensor value = first.Bundle.Sender == group.Rank ? StateMemory.Copy(ValueOf(first)) : Allocate(first.Part);
            StateMessages.RingBroadcast(group, value, first.Bundle.Sender, needsValues);
            reduced.Add(AsReduction(first.Part, value));
        }

        return reduced;
    }

    /// <summary>Moves each copy to the ranks that may continue with it, and returns this rank's. Collective.</summary>
    /// <param name="backups">The number of further ranks that store each copy as a backup.</param>
    public List<StateTensor> Redistribute(int backups)
    {
        ILookup<int, int> owners = Bundles.ToLookup(static bundle => bundle.Label.Copy, static bundle => bundle.Label.Owner);
        return Move(Bundles.SelectMany(
            bundle => ChooseHolders(bundle, owners[bundle.Label.Copy], backups), static (bundle, holder) => (bundle, holder)));
    }

    /// <summary>Sends bundles to the targets that lack them. Returns this rank's tensors, whether held or new. Collective.</summary>
    public List<StateTensor> Move(IEnumerable<(Bundle Bundle, int Target)> orders)
    {
        List<StateTensor> localParts = [];
        List<TensorTransfer> transfers = [];
        foreach ((Bundle bundle, int target) in orders)
        {
            StateTensor[]? parts = local.GetValueOrDefault(bundle.Label);
            if (target == group.Rank)
            {
                parts ??= Allocate(bundle);
                localParts.AddRange(parts);
            }

            if (!bundle.Holders.Contains(target)) transfers.Add(new(bundle.Sender, target, bundle.Parts, parts));
        }

        TensorTransfer.RunAll(group, transfers);
        return localParts;
    }

    private static StateTensor[] Allocate(Bundle bundle) =>
        Array.ConvertAll(bundle.Parts, part => part.ShiftCopy(bundle.Label.Copy).With(Allocate(part)) with { Owner = bundle.Label.Owner });

    private static Tensor Allocate(PartDescription part) => StateMemory.Empty([part.Metadata.Count], part.Metadata.Type);

    private static StateTensor AsReduction(PartDescription part, Tensor value)
    {
        StateTensor copy = part.With(value);
        return copy with { Placement = copy.Placement with { Count = 1 } };
    }

    /// <summary>Returns the ranks that get a bundle: those that may continue training with it, and the backups that follow them.</summary>
    private int[] ChooseHolders(Bundle bundle, IEnumerable<int> ownersOfCopy, int backups)
    {
        bool mayContinue = bundle.Label.Rule == StateRule.PerRank || group.WorldSize >= bundle.Label.Copies;
        int[] successors = mayContinue ? [.. ownersOfCopy.Where(owner => owner < group.WorldSize)] : [];
        int first = successors.FirstOrDefault(bundle.Sender);
        IEnumerable<int> consecutive = Enumerable.Range(first, 1 + Math.Min(backups, group.WorldSize));
        return [.. consecutive.Select(rank => rank % group.WorldSize).Union(successors)];
    }

    /// <summary>Lists, for each tensor slice with the given rule, where its copies are.</summary>
    private List<Source>[] ListSources(StateRule rule, HashSet<string> except)
    {
        Dictionary<string, List<Source>> slices = [];
        foreach (Bundle bundle in Bundles.Where(bundle => bundle.Label.Rule == rule))
        {
            foreach ((int position, PartDescription part) in bundle.Parts.Index())
            {
                if (except.Contains(part.Metadata.Name)) continue;
                if (!slices.TryGetValue(part.Metadata.Identity, out List<Source>? sources)) slices[part.Metadata.Identity] = sources = [];
                // The ranks of one replica may have a tensor in common.
                if (sources.Count == 0 || sources[^1].Bundle.Label.Copy != bundle.Label.Copy) sources.Add(new(bundle, position));
            }
        }

        return [.. slices.Values];
    }

    private CopyMean DescribeMean(List<Source> sources)
    {
        PartMetadata metadata = sources[0].Part.Metadata;
        List<int> holders = sources.ConvertAll(static source => source.Bundle.Sender);
        return new(metadata.Count, metadata.Type, holders, position => ValueOf(sources[position]).reshape(metadata.Count));
    }

    private Tensor ValueOf(Source source) => local[source.Bundle.Label][source.Position].Value;

    /// <summary>Identifies a bundle: the former rank, its rule, and which copy of how many it had.</summary>
    internal sealed record Label(int Owner, StateRule Rule, int Copy, int Copies)
    {
        public static Label Of(StateTensor part) =>
            new(part.Owner ?? part.Placement.Index, part.Placement.Rule, part.Placement.Index, part.Placement.Count);
    }

    /// <summary>A former rank's tensors of one rule, described as copy 0, and the ranks that have them.</summary>
    internal sealed record Bundle(Label Label, PartDescription[] Parts, List<int> Holders)
    {
        public int Sender => Holders[0];
    }

    /// <summary>One copy of a tensor: its bundle, and its position in that bundle.</summary>
    private readonly record struct Source(Bundle Bundle, int Position)
    {
        public PartDescription Part => Bundle.Parts[Position];
    }
}
