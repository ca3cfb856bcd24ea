using static TorchSharp.torch;

namespace Skein.Training.Checkpointing.Transfer;

/// <summary>
/// Moves per-rank state to a new set of ranks, after an elastic job's membership change or on a resume. <em>Per-rank state</em> is a tensor
/// of which each rank has a different <em>copy</em>, such as a compression residual or local SGD's weights. Copies travel in
/// <em>bundles</em>: all tensors of one former rank that have the same <see cref="StateRule"/>.
/// </summary>
/// <remarks>
/// All ranks call these methods in order:
/// <list type="number">
/// <item><see cref="AllGather"/> tells every rank which bundles exist, and which ranks hold them.</item>
/// <item><see cref="Reduce"/> combines each tensor's copies into one value, such as their mean, for ranks that get no copy.</item>
/// <item><see cref="Redistribute"/> sends the bundles of former rank r to the new rank r, if that can use them.</item>
/// </list>
/// Both results are needed, because the new ranks' strategy does not exist yet, and only it knows which of them it will load.
/// <para>For example, if 4 ranks lose rank 1, the 3 survivors continue from the mean of their residuals. The surviving copies are not
/// dropped, because the job may be back at 4 ranks before its next step, and may then need them.</para>
/// </remarks>
/// <param name="group">The new ranks.</param>
/// <param name="local">The tensors of the bundles that this rank holds.</param>
/// <param name="allBundles">The bundles of all ranks, from <see cref="AllGather"/>.</param>
internal sealed class RankCopies(ProcessGroup group, Dictionary<RankCopies.Label, StateTensor[]> local, RankCopies.Bundle[] allBundles)
{
    /// <summary>The bundles of all ranks, ordered by <see cref="Label.Copy"/>.</summary>
    public IReadOnlyList<Bundle> Bundles => allBundles;

    /// <summary>The copies that this rank had before any were moved.</summary>
    public IEnumerable<StateTensor> LocalParts => local.Values.SelectMany(static parts => parts);

    /// <summary>
    /// Groups this rank's per-rank state into bundles, and all-gathers their descriptions. Other tensors in <paramref name="parts"/> are
    /// ignored, and no values move yet. Collective.
    /// </summary>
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

        // Every bundle is described as copy 0, so that the ranks' descriptions are equal. Its label has the real index.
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
        // StateRule.Averaged: the mean of the copies.
        List<Source>[] averaged = ListSources(StateRule.Averaged, except);
        List<Tensor> means = CopyMean.Compute(group, averaged.Select(DescribeMean), needsValues);
        List<StateTensor> reduced = [.. averaged.Zip(means, static (sources, mean) => AsReduction(sources[0].Part, mean))];
        // StateRule.PerRank: the first surviving copy.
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

    /// <summary>
    /// Sends each bundle to its target rank, unless that rank holds it already. All ranks must pass the same orders. Collective.
    /// </summary>
    /// <returns>The tensors of the bundles whose target is this rank.</returns>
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

    /// <summary>Allocates the tensors that receive a bundle, with the copy index and the owner of its label.</summary>
    private static StateTensor[] Allocate(Bundle bundle) =>
        Array.ConvertAll(bundle.Parts, part => part.ShiftCopy(bundle.Label.Copy).With(Allocate(part)) with { Owner = bundle.Label.Owner });

    private static Tensor Allocate(PartDescription part) => StateMemory.Empty([part.Metadata.Count], part.Metadata.Type);

    /// <summary>Wraps a reduced value as the only copy of its tensor.</summary>
    private static StateTensor AsReduction(PartDescription part, Tensor value)
    {
        StateTensor copy = part.With(value);
        return copy with { Placement = copy.Placement with { Count = 1 } };
    }

    /// <summary>
    /// Returns the ranks that get a bundle: the <em>successors</em>, which now have the numbers of the former ranks that trained with its
    /// copy, and <paramref name="backups"/> ranks after the first successor. Without a successor, the bundle stays with its sender.
    /// </summary>
    private int[] ChooseHolders(Bundle bundle, IEnumerable<int> ownersOfCopy, int backups)
    {
        // Fewer ranks than copies cannot use their averaged copies, and load the mean instead.
        bool isCopyUsable = bundle.Label.Rule == StateRule.PerRank || group.WorldSize >= bundle.Label.Copies;
        int[] successors = isCopyUsable ? [.. ownersOfCopy.Where(owner => owner < group.WorldSize)] : [];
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
                // Each copy counts once, although several ranks of one model replica may have the same slice of it.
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

    /// <summary>Identifies a bundle.</summary>
    /// <param name="Owner">The former rank that trained with the tensors.</param>
    /// <param name="Rule">How the tensors are resharded when the world size changes.</param>
    /// <param name="Copy">
    /// The index of the copy. It equals the owner under data parallelism; with model parallelism, the ranks of a replica share it.
    /// </param>
    /// <param name="Copies">The number of copies that the former ranks had.</param>
    internal sealed record Label(int Owner, StateRule Rule, int Copy, int Copies)
    {
        public static Label Of(StateTensor part) =>
            new(part.Owner ?? part.Placement.Index, part.Placement.Rule, part.Placement.Index, part.Placement.Count);
    }

    /// <summary>A bundle's label, its tensors' descriptions, and the new ranks that hold its values.</summary>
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
