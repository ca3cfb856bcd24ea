using System.Globalization;
using Skein.Collectives;
using TorchSharp;

namespace Skein.Training.Checkpointing;

/// <summary>
/// The division of a checkpoint among the ranks that write it: each part is written once, by the rank that has the least to write of those
/// that have it. Every rank makes the same plan from what all have told, and keeps it as long as they have the same parts.
/// </summary>
internal sealed class CheckpointPlan
{
    // Beyond this many files, the checksums of blocks would be most of the index, so only a tensor's large slices have them.
    private const int MaxFilesWithAllBlocks = 32;

    private readonly IReadOnlyList<RankParts> ranks;
    private readonly bool[][] writes;

    /// <param name="rank">This rank.</param>
    /// <param name="tag">Tells this plan's files from those of others.</param>
    /// <param name="ranks">What each rank has.</param>
    /// <param name="balancesLoad">False gives each part to the first rank that has it.</param>
    public CheckpointPlan(int rank, string tag, IReadOnlyList<RankParts> ranks, bool balancesLoad)
    {
        Rank = rank;
        Tag = tag;
        this.ranks = ranks;
        writes = ChooseWriters(ranks, balancesLoad);
    }

    /// <summary>This rank, from 0, in an order of all ranks that they have in common.</summary>
    public int Rank { get; }

    /// <summary>Tells this plan's files from those of others.</summary>
    public string Tag { get; }

    /// <summary>The number of ranks, and of files.</summary>
    public int Ranks => ranks.Count;

    /// <summary>The parts that this rank had when the plan was made.</summary>
    public IEnumerable<PartMetadata> Parts => ranks[Rank].Parts.Select(part => part.ShiftCopy(ranks[Rank].Copy));

    /// <summary>Makes a plan with all other ranks. Collective.</summary>
    /// <param name="groups">Whose ranks train together: each rank is in one of each kind.</param>
    /// <param name="parts">What this rank has.</param>
    /// <param name="balancesLoad">False gives the first rank all that it has, since the others' files must be sent to it.</param>
    public static CheckpointPlan Create(IReadOnlyList<ProcessGroup> groups, IReadOnlyList<PartMetadata> parts, bool balancesLoad = true)
    {
        if (groups.Count == 0) return Create([parts]);
        int copy = parts.FirstOrDefault(static part => part.IsRankCopy)?.Copy ?? 0;
        (int rank, IReadOnlyList<RankHeader> headers) = Agreement.Gather(groups, new RankHeader(NewTag(), copy));
        PartMetadata[][] lists = RankLists.AllGather(groups, parts.Select(part => part.ShiftCopy(-copy)));
        RankParts[] ranks = [.. lists.Zip(headers, static (list, header) => new RankParts(list, header.Copy))];
        return new(rank, headers[0].Tag, ranks, balancesLoad);
    }

    /// <summary>Makes the plan of ranks that are not there, for one process that writes all of their files.</summary>
    /// <param name="ranks">What each is to have.</param>
    public static CheckpointPlan Create(IReadOnlyList<IReadOnlyList<PartMetadata>> ranks) =>
        new(0, NewTag(), [.. ranks.Select(static parts => new RankParts(parts, 0))], balancesLoad: true);

    /// <summary>The name of a rank's file.</summary>
    public string FileOf(int rank) => string.Create(CultureInfo.InvariantCulture, $"part-{rank}-of-{Ranks}-{Tag}.safetensors");

    /// <summary>Lists the slices that a rank writes, in their order in its file.</summary>
    public List<PlannedSlice> ListSlices(int rank)
    {
        IReadOnlyList<PartMetadata> parts = ranks[rank].Parts;
        // Elements of 8 bytes first, so that all values are aligned.
        IEnumerable<int> written = Enumerable.Range(0, parts.Count).Where(index => writes[rank][index])
            .OrderByDescending(index => parts[index].Type.ElementSize());
        List<PlannedSlice> slices = [];
        Dictionary<string, int> keys = new(parts.Count);
        foreach (int index in written)
        {
            PartMetadata part = parts[index];
            long from = 0;
            foreach (TensorSlice box in part.Boxes)
            {
                int number = keys[part.Name] = keys.GetValueOrDefault(part.Name) + 1;
                string key = SavedSlice.KeyOf(part.Name, number);
                slices.Add(new(part, index, from, box, key, ranks[rank].CopyOf(part), HasBlocks(part, box)));
                from += box.Count;
            }
        }

        return slices;
    }

    /// <summary>Says in an index what has been written.</summary>
    /// <param name="baseIndex">What else it is to say.</param>
    /// <param name="files">Of each rank.</param>
    public CheckpointIndex BuildIndex(CheckpointIndex baseIndex, IReadOnlyList<WrittenFile> files)
    {
        SavedTensor[] tensors =
        [
            .. files.SelectMany(ListSavedSlices).GroupBy(static entry => entry.Part.Name)
                .Select(static tensor => DescribeTensor(tensor.First().Part, tensor.Select(static entry => entry.Slice)))
                .OrderBy(static tensor => tensor.Name, StringComparer.Ordinal),
        ];
        return baseIndex with
        {
            Version = CheckpointIndex.ChooseVersion(tensors),
            World = baseIndex.World with { Size = Ranks },
            Files = files.Index().ToDictionary(file => FileOf(file.Index), static file => file.Item.Length),
            Random = [.. tensors.Where(static tensor => tensor.Name.Split('.')[0] == "random").SelectMany(static tensor => tensor.Slices)],
            Tensors = tensors,
        };
    }

    private static SavedTensor DescribeTensor(PartMetadata part, IEnumerable<SavedSlice> slices)
    {
        bool isFullTensor = part.Rule == StateRule.Placed && slices.All(slice => slice.Shape.SequenceEqual(part.Shape));
        return new(
            part.Name, SafeTensorsHeader.NameOf(part.Type), part.Shape, SavedTensor.NameOf(part.Rule, isFullTensor),
            [.. slices.OrderBy(static slice => slice.Copy)], part.Copies);
    }

    private static string NewTag() => $"{Guid.NewGuid():N}"[..8];

    /// <summary>Returns for each rank's parts whether it writes them.</summary>
    private static bool[][] ChooseWriters(IReadOnlyList<RankParts> ranks, bool balancesLoad)
    {
        bool[][] writes = [.. ranks.Select(static rank => new bool[rank.Parts.Count])];
        var bytesByRank = new long[ranks.Count];
        // Unless the model is divided, no two ranks have the same copy, which saves a look-up for each of a million parts.
        bool areCopiesDistinct = ranks.DistinctBy(static rank => rank.Copy).Count() == ranks.Count;
        Dictionary<(string Identity, int Copy), List<(int Rank, int Index)>> holders = [];
        foreach ((int rank, RankParts rankParts) in ranks.Index())
        {
            foreach ((int index, PartMetadata part) in rankParts.Parts.Index())
            {
                (string, int) key = (part.Identity, rankParts.CopyOf(part));
                if (areCopiesDistinct && part.IsRankCopy) Assign((rank, index));
                else if (holders.TryGetValue(key, out List<(int, int)>? sharers)) sharers.Add((rank, index));
                else holders[key] = [(rank, index)];
            }
        }

        // The largest first, so that what is small evens out the rest.
        foreach (List<(int Rank, int Index)> candidates in holders.Values.OrderByDescending(candidates => BytesOf(candidates[0])))
        {
            Assign(balancesLoad ? candidates.MinBy(holder => bytesByRank[holder.Rank]) : candidates[0]);
        }

        return writes;

        long BytesOf((int Rank, int Index) holder) => ranks[holder.Rank].Parts[holder.Index].Bytes;

        void Assign((int Rank, int Index) holder)
        {
            writes[holder.Rank][holder.Index] = true;
            bytesByRank[holder.Rank] += BytesOf(holder);
        }
    }

    private bool HasBlocks(PartMetadata part, TensorSlice box)
    {
        if (Ranks <= MaxFilesWithAllBlocks) return true;
        return !part.IsRankCopy && box.Count * part.Type.ElementSize() * MaxFilesWithAllBlocks >= SafeTensorsHeader.Bytes(part.Shape, part.Type);
    }

    private IEnumerable<(PartMetadata Part, SavedSlice Slice)> ListSavedSlices(WrittenFile file, int rank)
    {
        string name = FileOf(rank);
        int end = 0;
        foreach (PlannedSlice slice in ListSlices(rank))
        {
            int blocks = slice.HasBlocks ? BlockChecksums.Count(slice.Box.Count * slice.Part.Type.ElementSize()) : 1;
            end += blocks;
            var saved = new SavedSlice(name, slice.Key, slice.Box.Starts, slice.Box.Lengths, file.Checksums[end - 1], slice.Copy)
            {
                Crc32cOfBlocks = blocks > 1 ? file.Checksums[(end - blocks)..end] : null,
            };
            yield return (slice.Part, saved);
        }
    }

    /// <summary>A rank's parts, and the number by which their per-rank copies are to be shifted.</summary>
    internal sealed record RankParts(IReadOnlyList<PartMetadata> Parts, int Copy)
    {
        public int CopyOf(PartMetadata part) => part.IsRankCopy ? part.Copy + Copy : part.Copy;
    }

    private sealed record RankHeader(string Tag, int Copy);
}

/// <summary>The file that a rank has written.</summary>
/// <param name="Length">The file's, in bytes.</param>
/// <param name="Checksums">Those of each slice, in order.</param>
internal sealed record WrittenFile(long Length, uint[] Checksums);

/// <summary>A slice that is one tensor in a file.</summary>
/// <param name="Part">What it is of.</param>
/// <param name="Index">That part's place among those of its rank.</param>
/// <param name="From">The first of the part's elements that are in it.</param>
/// <param name="Box">Which elements of the whole tensor they are.</param>
/// <param name="Key">Its name in the file.</param>
/// <param name="Copy">The per-rank copy that it belongs to.</param>
/// <param name="HasBlocks">Whether it has <see cref="BlockChecksums"/>, instead of one checksum.</param>
internal sealed record PlannedSlice(PartMetadata Part, int Index, long From, TensorSlice Box, string Key, int Copy, bool HasBlocks);
