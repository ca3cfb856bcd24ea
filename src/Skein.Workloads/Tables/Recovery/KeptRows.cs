using Skein.Data.Preprocessing.Plan;
using Skein.Data.Tables.Shares;
using Skein.Workloads.Recovery;
using Skein.Workloads.Tables.Streaming;

namespace Skein.Workloads.Tables.Recovery;

/// <summary>
/// What an elastic worker keeps of a table from one generation to the next: the fitted preprocessing, the split, and its encoded rows. The
/// next ranks then pass the rows among themselves, and read only those of lost ranks. The old rows stay until the new ones are complete,
/// so another failure meanwhile loses nothing more. <see cref="RowRepair"/> does the same with cached rows. Not thread-safe.
/// </summary>
internal sealed class KeptRows : KeptData
{
    private Outline? outline;
    private HeldSplit[] splits = [];

    /// <summary>Returns the keys of a rank on the next host, for each divided split. Collective.</summary>
    public static SpareKeys[] FetchSpareKeys(RowSource source, TableStreaming streaming)
    {
        ReadingGroup group = streaming.Group;
        int neighbour = FindNeighbour(group, streaming.LocalWorkers);
        List<SpareKeys> spare = [];
        foreach ((int split, RowPlacement placement) in source.Splits.Index())
        {
            if (placement.Division is null) continue;
            RowKeys own = source.Keys.Of((RowRole)split);
            var keys = new KeptKeys([(placement.OwnedBy(group.Rank).First, own)]);
            RowSpan[] wanted = [placement.OwnedBy(neighbour)];
            RangeTransfer transfer = keys.Plan(group, wanted);
            KeptKeys moved = keys.Move(transfer, wanted, KeyShape.Of(own));
            spare.Add(new(split, wanted[0].First, moved.Ranges[0].Keys));
        }

        return [.. spare];
    }

    /// <summary>Takes the rows that a generation has loaded, or that an earlier job has cached.</summary>
    /// <param name="source">Their source.</param>
    /// <param name="checksum">That of the training rows.</param>
    /// <param name="rows">This rank's rows of each split, which this object then owns; null for an empty split.</param>
    /// <param name="spare">The result of <see cref="FetchSpareKeys"/>.</param>
    public void Keep(RowSource source, uint checksum, Dataset<(Tensor Features, Tensor Labels)>?[] rows, SpareKeys[] spare)
    {
        var held = new HeldSplit[rows.Length];
        var shapes = new KeyShape[rows.Length];
        foreach ((int split, RowPlacement placement) in source.Splits.Index())
        {
            RowKeys own = source.Keys.Of((RowRole)split);
            shapes[split] = KeyShape.Of(own);
            int owner = placement.Division?.Rank ?? 0;
            IEnumerable<(int, RowKeys)> copies = spare.Where(copy => copy.Split == split).Select(static copy => (copy.First, copy.Keys));
            held[split] = new(placement.HeldBy(owner), rows[split], new([(placement.OwnedBy(owner).First, own), .. copies]));
        }

        Dispose();
        splits = held;
        outline = new(RowSummary.Of(source), checksum, shapes);
    }

    /// <summary>Takes one range of keys for each split, on a rank that has no rows.</summary>
    public void KeepKeys(IEnumerable<(int First, RowKeys Keys)> ranges) =>
        splits = [.. ranges.Select(static range => new HeldSplit(default, null, new([range])))];

    /// <summary>Divides the kept rows among new ranks. Collective.</summary>
    /// <param name="streaming">Has the ranks.</param>
    /// <param name="open">Opens the job's files.</param>
    /// <returns>Null if the table must be prepared, because no rank has it or too much is lost.</returns>
    /// <exception cref="InvalidDataException">A rank that joins has other files.</exception>
    public RowSource? Recover(TableStreaming streaming, Func<OpenedTables> open)
    {
        ReadingGroup group = streaming.Group;
        bool[] haveRows = group.Concat(outline is not null);
        int teller = Array.IndexOf(haveRows, true);
        if (teller < 0) return null;
        var files = new Lazy<OpenedTables>(open);
        (RowSummary table, uint checksum, KeyShape[] shapes) = haveRows.Contains(false) ? Admit(teller, group, files) : outline!;

        int[] counts = Array.ConvertAll(table.Splits, static split => split.Count);
        RowPlacement[] placements = RowPlacement.Of(counts, table.IsLarge, streaming.MayDivide ? group : ReadingGroup.Alone);
        Move[] moves = [.. placements.Select((placement, split) => Plan(split, placement, group))];
        bool hasLostRows = moves.Any(static move => move.Rows.Gaps.Count > 0);
        if (moves.Any(static move => move.Keys.Gaps.Count > 0) || (hasLostRows && table.Index is null))
        {
            Dispose();
            return null;
        }

        RowKeys[] keys = [.. moves.Select((move, split) => move.MoveKeys(shapes[split]))];
        TablePreprocessor preprocessor = table.ReadPreprocessor();
        LostRows? lost = hasLostRows ? new(table.Index!, preprocessor, files) : null;
        var byRole = new SplitKeys(role => keys[Math.Min((int)role, keys.Length - 1)]);
        return table.ToSource(preprocessor, byRole, CopyTo) with { Splits = placements };

        uint CopyTo(RowSink? sink, CancellationToken cancellationToken)
        {
            MoveRows(moves, new(preprocessor), lost, group, sink);
            return checksum;
        }
    }

    public override void Dispose()
    {
        foreach (HeldSplit split in splits) (split.Rows as IDisposable)?.Dispose();
        splits = [];
        outline = null;
        HasFailed = false;
    }

    // A new rank gets its rows from the others, but it may have to read those of the next rank that is lost.
    private Outline Admit(int teller, ReadingGroup group, Lazy<OpenedTables> files)
    {
        OpenedTables opened = group.Together(() => files.Value);
        DataCopies.CheckSplitFiles(group, opened.Training.Name, opened.Test is not null, opened.Validation is not null);
        opened.Training.CheckCopies(group);
        opened.Test?.CheckCopies(group);
        return group.AllGather(group.Rank == teller ? outline : null)[teller]!;
    }

    private Move Plan(int split, RowPlacement placement, ReadingGroup group)
    {
        HeldSplit held = splits.ElementAtOrDefault(split) ?? new(default, null, new([]));
        RowSpan wanted = placement.HeldBy(group.Rank);
        RowSpan owned = placement.OwnedBy(group.Rank);
        var rows = RangeTransfer.Plan(group, [held.Range], [wanted]);
        RangeTransfer keys = held.Keys.Plan(group, [owned]);
        return new(held, wanted, owned, rows, keys);
    }

    private void MoveRows(Move[] moves, RowFormat format, LostRows? lost, ReadingGroup group, RowSink? sink)
    {
        foreach ((int split, Move move) in moves.Index())
        {
            move.Rows.Run(format.Stride, rows => move.Held.Read(rows, format), (first, values) => Write(split, first, values));
        }

        try
        {
            lost?.Restore([.. moves.Select(static move => move.Rows.Gaps)], [.. moves.Select(static move => move.Wanted)], group, Write);
        }
        catch (Exception error) when (error is InvalidDataException or FileNotFoundException)
        {
            HasFailed = true;
            throw;
        }

        void Write(int split, int first, float[] values) => sink?.Invoke(split, first - moves[split].Wanted.First, values);
    }

    /// <summary>What all ranks know of the table, and what a new rank is told.</summary>
    private sealed record Outline(RowSummary Summary, uint Checksum, KeyShape[] Keys);

    private sealed record HeldSplit(RowSpan Range, Dataset<(Tensor Features, Tensor Labels)>? Rows, KeptKeys Keys)
    {
        public float[] Read(RowSpan rows, RowFormat format)
        {
            using var scope = NewDisposeScope();
            var indices = new long[rows.Count];
            for (int row = 0; row < indices.Length; row++) indices[row] = rows.First - Range.First + row;
            (Tensor features, Tensor labels) = Rows!.Gather(indices, CPU);
            return format.Pack(features, labels);
        }
    }

    /// <summary>The transfers of one split. This rank is to hold the wanted rows, and the keys of the owned ones.</summary>
    private sealed record Move(HeldSplit Held, RowSpan Wanted, RowSpan Owned, RangeTransfer Rows, RangeTransfer Keys)
    {
        public RowKeys MoveKeys(KeyShape shape) => Held.Keys.Move(Keys, [Owned], shape).Ranges[0].Keys;
    }
}
