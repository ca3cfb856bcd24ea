using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// The state of which each rank had its own copy, such as residuals and local weights, and the ranks that hold it now.
/// </summary>
/// <remarks>
/// A new generation's strategy does not exist yet, so a rank gets whatever it may ask for: the reduction of all copies, and the copy that
/// the former rank of its number had. No copy is dropped, because the former world size may return before the next step.
/// </remarks>
internal sealed class RankCopies
{
    private readonly ProcessGroup group;
    private readonly Dictionary<Label, StateTensor[]> local;

    private RankCopies(ProcessGroup group, Dictionary<Label, StateTensor[]> local, Bundle[] bundles)
    {
        this.group = group;
        this.local = local;
        Bundles = bundles;
    }

    /// <summary>The bundles of all ranks, in the order of the copies.</summary>
    public IReadOnlyList<Bundle> Bundles { get; }

    /// <summary>The copies that this rank had before any were moved.</summary>
    public IEnumerable<StateTensor> LocalParts => local.Values.SelectMany(static parts => parts);

    /// <summary>Tells every rank which copies the others have among their parts. Collective.</summary>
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

    /// <summary>Returns the reductions (see <see cref="Reshard"/>) of the tensors, which the caller owns. Collective.</summary>
    /// <param name="except">The names of the tensors to leave out.</param>
    /// <param name="needsValues">Tells which ranks need their values; null for all.</param>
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
    /// <param name="backups">The number of further ranks that keep each.</param>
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

    private static Tensor Allocate(PartDescription part) => StateMemory.Empty([part.Held.Count], part.Held.Type);

    private static StateTensor AsReduction(PartDescription part, Tensor value)
    {
        StateTensor copy = part.With(value);
        return copy with { Placement = copy.Placement with { Count = 1 } };
    }

    private int[] ChooseHolders(Bundle bundle, IEnumerable<int> ownersOfCopy, int backups)
    {
        bool mayContinue = bundle.Label.Rule == StateRule.PerRank || group.WorldSize >= bundle.Label.Copies;
        int[] successors = mayContinue ? [.. ownersOfCopy.Where(owner => owner < group.WorldSize)] : [];
        int first = successors.FirstOrDefault(bundle.Sender);
        return [.. Enumerable.Range(first, 1 + Math.Min(backups, group.WorldSize)).Select(rank => rank % group.WorldSize).Union(successors)];
    }

    /// <summary>Lists the copies of each slice that has a rule.</summary>
    private List<Source>[] ListSources(StateRule rule, HashSet<string> except)
    {
        Dictionary<string, List<Source>> slices = [];
        foreach (Bundle bundle in Bundles.Where(bundle => bundle.Label.Rule == rule))
        {
            foreach ((int position, PartDescription part) in bundle.Parts.Index())
            {
                if (except.Contains(part.Held.Name)) continue;
                if (!slices.TryGetValue(part.Held.Identity, out List<Source>? sources)) slices[part.Held.Identity] = sources = [];
                // The ranks of one replica may have a tensor in common.
                if (sources.Count == 0 || sources[^1].Bundle.Label.Copy != bundle.Label.Copy) sources.Add(new(bundle, position));
            }
        }

        return [.. slices.Values];
    }

    private CopyMean DescribeMean(List<Source> sources)
    {
        PartMetadata metadata = sources[0].Part.Held;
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

    private readonly record struct Source(Bundle Bundle, int Position)
    {
        public PartDescription Part => Bundle.Parts[Position];
    }
}
