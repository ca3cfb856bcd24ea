using System.Globalization;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Callbacks;

/// <summary>
/// Saves the tensors of an <see cref="ExtraState"/> that differ between the ranks, such as running sums, once for each rank. All other
/// tensors, such as those of an EMA model, are saved only once.
/// </summary>
/// <remarks>
/// A <see cref="DistributedLoop"/> compares the ranks' <see cref="ComputeChecksum"/> before it saves. A tensor that has differed once is
/// <em>local</em> from then on. Rank 1 of 4 saves a local tensor as <c>copy-1-of-4.NAME</c>, so the ranks' copies may have different
/// shapes. Rank r restores the r-th of the saved copies, and keeps its value if there are fewer. That is exact only if the world size is
/// unchanged and no copy was lost.
/// <para>
/// A local value can also look shared: it was saved by a single rank, or it counts equal slices of the batches. After a change of the world
/// size, such a tensor is named as soon as it differs between the ranks, or the program adds it up over them.
/// </para>
/// </remarks>
/// <param name="entries">Returns views of the tensors of each registered name.</param>
internal sealed class RankLocalState(IReadOnlyDictionary<string, Func<IEnumerable<StateTensor>>> entries)
{
    private const string WorldSizeKind = $"{StateKinds.Loop}.ranks";
    private const int MaxNames = 5;

    // Of a larger tensor, only some elements are compared.
    private const int MaxHashedElements = 1 << 14;

    // A smaller whole number may equal a registered counter by chance.
    private const int MinDistinctiveCount = 16;

    private static readonly string Prefix = StateTensor.NameOf(StateKinds.Extra, "copy-");

    private readonly HashSet<string> localNames = [];

    // The tensors that all ranks have restored from the one copy of another world size.
    private readonly HashSet<string> resizedNames = [];

    // The local tensors that were not restored exactly, until a warning has named them.
    private readonly SortedSet<string> inexactNames = new(StringComparer.Ordinal);

    // The local values that were saved by another number of ranks, with that number.
    private readonly SortedDictionary<string, int> savedWorldSizes = new(StringComparer.Ordinal);

    /// <summary>Whether a registered value could choose the program's batches, as a generator or a counter can.</summary>
    public bool MayChooseBatches
    {
        get
        {
            using TorchSharp.DisposeScope scope = NewDisposeScope();
            return ListParts().Any(part => !IsOfModule(part.Parameter) && IsWhole(part.Value.to(float64)));

            static bool IsWhole(Tensor numbers) => numbers.frac().eq(0).all().item<bool>();
        }
    }

    /// <summary>Returns a checksum of the tensors that have so far been equal on all ranks.</summary>
    public uint ComputeChecksum() => (uint)HashTensors().Values.Aggregate(0UL, static (sum, hash) => sum + (hash ?? 0));

    /// <summary>Finds the tensors that now differ between the ranks, once their checksums have differed. Collective.</summary>
    public void Compare(ProcessGroup group, Strategy strategy, Action<string> warn)
    {
        IEnumerable<KeyValuePair<string, ulong?>> hashes = group.GatherObjects(HashTensors()).SelectMany(static rank => rank);
        foreach (IGrouping<string, ulong?> copies in hashes.GroupBy(static entry => entry.Key, static entry => entry.Value))
        {
            if (copies.Distinct().Count() == 1) continue;
            localNames.Add(copies.Key);
            if (resizedNames.Remove(copies.Key)) inexactNames.Add(copies.Key);
        }

        WarnIfInexact(strategy, warn);
    }

    /// <summary>Warns if a value that the program adds up over the ranks is a registered one that another world size has saved.</summary>
    public void CheckSummand(double value, Strategy strategy, Action<string> warn)
    {
        if (resizedNames.Count == 0 || (double.IsInteger(value) && Math.Abs(value) < MinDistinctiveCount)) return;
        foreach (StateTensor part in entries.Where(entry => resizedNames.Contains(entry.Key)).SelectMany(static entry => entry.Value()))
        {
            using Tensor numbers = part.Value;
            // Variables are saved as doubles.
            bool isSummand = numbers is { dtype: ScalarType.Float64, is_cuda: false } && numbers.data<double>().Contains(value);
            if (isSummand) inexactNames.Add(part.Parameter);
        }

        resizedNames.ExceptWith(inexactNames);
        WarnIfInexact(strategy, warn);
    }

    /// <summary>Refuses a restored state whose local values belong to another number of ranks.</summary>
    public void CheckWorldSize(Action<string> refuse)
    {
        if (savedWorldSizes.Count == 0) return;
        int saved = savedWorldSizes.Values.First();
        refuse($"each of its {saved} ranks had its own value of {string.Join(", ", savedWorldSizes.Keys.Take(MaxNames))}, which cannot be "
            + $"divided among another number of ranks: resume on {saved} ranks, or pass only values to ExtraState.Register that are the "
            + "same on every rank, such as a total of the results of loop.Sum or loop.Mean");
        inexactNames.ExceptWith(savedWorldSizes.Keys);
        savedWorldSizes.Clear();
    }

    /// <summary>Names the local tensors that a restore could not give back exactly.</summary>
    public void WarnIfInexact(Strategy strategy, Action<string> warn)
    {
        // Under local SGD, the ranks' averages of their weights differ slightly by design, and any of them will do.
        if (!strategy.Traits.StepsInLockstep) inexactNames.RemoveWhere(IsOfModule);
        if (inexactNames.Count == 0) return;
        string more = inexactNames.Count > MaxNames ? $" and {inexactNames.Count - MaxNames} more" : "";
        warn($"each rank has its own value of {string.Join(", ", inexactNames.Take(MaxNames))}{more}, but the set of ranks has changed "
            + "since the save, so these values may be wrong until the program resets them: register only values that are the same on "
            + "every rank, such as a total of the results of loop.Sum or loop.Mean, and draw random numbers with torch's own generator");
        inexactNames.Clear();
    }

    /// <summary>Returns views of the tensors, under the names with which this rank saves them.</summary>
    public IEnumerable<StateTensor> ListForSave(Strategy strategy)
    {
        foreach (StateTensor part in ListParts())
        {
            yield return localNames.Contains(part.Parameter) ? NameCopy(part, strategy.Rank, strategy.WorldSize) : part;
        }

        bool savesWorldSize = entries.Count > 0 && strategy.LoopCheck.IsOfDistributedLoop;
        if (savesWorldSize) yield return StateTensor.OfNumbers(WorldSizeKind, [strategy.WorldSize]);
    }

    /// <summary>Returns views of the tensors, under the names of the saved copies that this rank restores.</summary>
    /// <param name="strategy">The strategy, whose rank selects the copies.</param>
    /// <param name="saved">The state that is about to be restored.</param>
    /// <param name="name">The only registered name to list; null for all.</param>
    public IEnumerable<StateTensor> ListForRestore(Strategy strategy, TrainingState saved, string? name = null)
    {
        bool isResized = saved.Numbers(WorldSizeKind) is [long savedSize] && savedSize != strategy.WorldSize;
        ILookup<string, SavedCopy> copies = saved.Names.Select(ParseCopy).OfType<SavedCopy>()
            .OrderBy(static copy => copy.Rank).ToLookup(static copy => copy.Name);
        foreach (StateTensor part in name is null ? ListParts() : entries[name]())
        {
            bool isLocal = copies.Contains(part.Parameter);
            if (isResized && !isLocal) resizedNames.Add(part.Parameter);
            yield return isLocal ? ChooseCopy(part, [.. copies[part.Parameter]], strategy, saved) : part;
        }
    }

    private StateTensor ChooseCopy(StateTensor part, SavedCopy[] copies, Strategy strategy, TrainingState saved)
    {
        localNames.Add(part.Parameter);
        bool isExact = copies.Length == strategy.WorldSize && copies[0].WorldSize == strategy.WorldSize;
        if (!isExact) inexactNames.Add(part.Parameter);
        // Any copy of a module or of a generator, whose state is bytes, serves as well as another.
        bool isInterchangeable = IsOfModule(part.Parameter) || part.Value.dtype == ScalarType.Byte;
        if (copies[0].WorldSize != strategy.WorldSize && !isInterchangeable) savedWorldSizes[part.Parameter] = copies[0].WorldSize;
        // A sum must not be counted twice, but another rank's module is better than an untrained one.
        if (strategy.Rank >= copies.Length && !IsOfModule(part.Parameter)) return part;
        SavedCopy copy = copies[strategy.Rank % copies.Length];
        StateTensor target = NameCopy(part, copy.Rank, copy.WorldSize);
        // A tensor with a row for each local sample has another shape on another number of ranks.
        return isExact || saved.DifferenceFrom(target) is null ? target : part;
    }

    // Any other tensor has its registered name.
    private bool IsOfModule(string name) => !entries.ContainsKey(name);

    private IEnumerable<StateTensor> ListParts() => entries.Values.SelectMany(static parts => parts());

    private static StateTensor NameCopy(StateTensor part, int rank, int worldSize) =>
        part with { Parameter = string.Create(CultureInfo.InvariantCulture, $"copy-{rank}-of-{worldSize}.{part.Parameter}") };

    private static SavedCopy? ParseCopy(string savedName)
    {
        if (!savedName.StartsWith(Prefix, StringComparison.Ordinal)) return null;
        if (savedName[Prefix.Length..].Split('.', 2) is not [string place, string name]) return null;
        if (place.Split("-of-") is not [string rankText, string sizeText]) return null;
        if (!int.TryParse(rankText, CultureInfo.InvariantCulture, out int rank)) return null;
        return int.TryParse(sizeText, CultureInfo.InvariantCulture, out int worldSize) ? new SavedCopy(name, rank, worldSize) : null;
    }

    /// <summary>Returns each tensor's hash by name; null for one that is known to be local.</summary>
    private Dictionary<string, ulong?> HashTensors()
    {
        Dictionary<string, ulong?> hashes = [];
        foreach (StateTensor part in ListParts())
        {
            using Tensor value = part.Value;
            if (localNames.Contains(part.Parameter)) hashes[part.Parameter] = null;
            else if (value.numel() > MaxHashedElements) hashes[part.Parameter] = BatchReader<Tensor[]>.ChecksumOf([value], 0);
            else hashes[part.Parameter] = Replicas.Hash(value);
        }

        return hashes;
    }

    private sealed record SavedCopy(string Name, int Rank, int WorldSize);
}
