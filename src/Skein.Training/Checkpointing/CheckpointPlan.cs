using System.Globalization;
using Skein.Training.Checkpointing.Transfer;
using TorchSharp;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Decides which rank writes each part of a checkpoint, like PyTorch's <c>SavePlanner</c>. A part is one rank's shard or copy of a state
/// tensor. A part that several ranks have is written once, by the rank with the fewest bytes to write. Every rank computes the same plan
/// from all ranks' metadata, and reuses it as long as the parts stay the same.
/// </summary>
/// <remarks>
/// Each rank writes one file. A part is stored there as one or more rectangular <em>slices</em> of the full tensor.
/// <para>
/// Some state, such as a compression residual, has other values on each rank. Each version is a numbered <em>per-rank copy</em>. A rank
/// describes its own as copy 0, and sends the real number separately (<see cref="RankParts.Copy"/>). Most ranks' lists of parts are then
/// equal, and travel only once.
/// </para>
/// </remarks>
/// <param name="thisRank">This rank.</param>
/// <param name="tag">The random suffix of this plan's file names.</param>
/// <param name="ranks">The parts of each rank.</param>
/// <param name="balancesLoad">Whether to balance the bytes among the ranks. False gives each part to the first rank that has it.</param>
internal sealed class CheckpointPlan(int thisRank, string tag, IReadOnlyList<CheckpointPlan.RankParts> ranks, bool balancesLoad)
{
    // A slice normally has a checksum for each block of bytes, so that a range can be verified without reading the rest. Beyond this many
    // files, those checksums would be most of the index, so only a tensor's large slices have them.
    private const int MaxFilesWithAllBlocks = 32;

    // Whether a rank writes one of its parts, by rank and by the part's position in that rank's list.
    private readonly bool[][] writes = ChooseWriters(ranks, balancesLoad);

    /// <summary>This rank's number among the ranks of all process groups, from 0.</summary>
    public int Rank => thisRank;

    /// <summary>A random suffix that tells this plan's files apart from those of other saves of the same step.</summary>
    public string Tag => tag;

    /// <summary>The number of ranks, and of files.</summary>
    public int Ranks => ranks.Count;

    /// <summary>The parts that this rank had when the plan was made.</summary>
    public IEnumerable<PartMetadata> Parts => ranks[Rank].Parts.Select(part => part.ShiftCopy(ranks[Rank].Copy));

    /// <summary>All-gathers the ranks' metadata, and creates the plan. Collective.</summary>
    /// <param name="groups">The process groups that this rank belongs to, one for each axis of the mesh.</param>
    /// <param name="parts">This rank's parts.</param>
    /// <param name="balancesLoad">
    /// False lets the first rank write all of its parts, because the other ranks' files must be sent to it.
    /// </param>
    public static CheckpointPlan Create(IReadOnlyList<ProcessGroup> groups, IReadOnlyList<PartMetadata> parts, bool balancesLoad = true)
    {
        if (groups.Count == 0) return Create([parts]);
        // The number of this rank's per-rank copy, which is subtracted before the parts are sent.
        int copy = parts.FirstOrDefault(static part => part.IsRankCopy)?.Copy ?? 0;
        (int rank, IReadOnlyList<RankHeader> headers) = ValueCollectives.AllGather(groups, new RankHeader(NewTag(), copy));
        PartMetadata[][] lists = RankLists.AllGather(groups, parts.Select(part => part.ShiftCopy(-copy)));
        RankParts[] ranks = [.. lists.Zip(headers, static (list, header) => new RankParts(list, header.Copy))];
        return new(rank, headers[0].Tag, ranks, balancesLoad);
    }

    /// <summary>Creates the plan for a single process that writes the files of all ranks.</summary>
    /// <param name="ranks">The parts of each rank.</param>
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

    /// <summary>Builds the checkpoint's index from the files that the ranks have written.</summary>
    /// <param name="baseIndex">The index without files and tensors.</param>
    /// <param name="files">Each rank's file.</param>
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

    /// <summary>Returns, for each part of each rank, whether that rank writes it.</summary>
    private static bool[][] ChooseWriters(IReadOnlyList<RankParts> ranks, bool balancesLoad)
    {
        bool[][] writes = [.. ranks.Select(static rank => new bool[rank.Parts.Count])];
        var bytesByRank = new long[ranks.Count];
        // If every rank has another copy number, each must write its own per-rank parts. These then skip the dictionary, which matters
        // because a large job can have a million of them.
        bool areCopiesDistinct = ranks.DistinctBy(static rank => rank.Copy).Count() == ranks.Count;
        // For each distinct part, the ranks that have it, and its index in each one's list.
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

        // The largest parts are assigned first, so that the small ones even out the load.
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

    /// <summary>Returns whether a slice gets a checksum for each block, instead of a single one.</summary>
    private bool HasBlocks(PartMetadata part, TensorSlice box)
    {
        if (Ranks <= MaxFilesWithAllBlocks) return true;
        long sliceBytes = box.Count * part.Type.ElementSize();
        return !part.IsRankCopy && sliceBytes * MaxFilesWithAllBlocks >= SafeTensorsHeader.Bytes(part.Shape, part.Type);
    }

    /// <summary>Pairs each slice in a rank's file with its checksums, which the file lists consecutively.</summary>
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

    /// <summary>A rank's parts, in which its per-rank state is copy 0, and the real number of that copy.</summary>
    internal sealed record RankParts(IReadOnlyList<PartMetadata> Parts, int Copy)
    {
        public int CopyOf(PartMetadata part) => part.IsRankCopy ? part.Copy + Copy : part.Copy;
    }

    /// <summary>What a rank sends before its parts: a proposal for the tag, and the number of its per-rank copy.</summary>
    private sealed record RankHeader(string Tag, int Copy);
}

/// <summary>The file that a rank has written.</summary>
/// <param name="Length">The file's size in bytes.</param>
/// <param name="Checksums">The checksums of all slices, in the file's order.</param>
internal sealed record WrittenFile(long Length, uint[] Checksums);

/// <summary>A rectangular slice of a part, which is stored as one tensor in a safetensors file.</summary>
/// <param name="Part">The part that contains the slice.</param>
/// <param name="Index">That part's position in its rank's list.</param>
/// <param name="From">The slice's first element within the flattened part.</param>
/// <param name="Box">The slice's position in the full tensor.</param>
/// <param name="Key">The slice's name in the file.</param>
/// <param name="Copy">The per-rank copy that the slice belongs to.</param>
/// <param name="HasBlocks">Whether the slice has <see cref="BlockChecksums"/>, instead of one checksum.</param>
internal sealed record PlannedSlice(PartMetadata Part, int Index, long From, TensorSlice Box, string Key, int Copy, bool HasBlocks);
