using System.Runtime.InteropServices;
using Skein.Core.Numerics;
using Skein.Workloads.Tables.Recovery;

namespace Skein.Workloads.Tables.Streaming;

/// <summary>Receives consecutive encoded rows in their <see cref="RowFormat"/>.</summary>
/// <param name="split">0 for training, 1 for validation and 2 for test rows.</param>
/// <param name="first">The position of the first among the rows that this rank holds.</param>
/// <param name="rows">The rows.</param>
internal delegate void RowSink(int split, int first, ReadOnlySpan<float> rows);

/// <summary>Encodes the rows that this rank has read, and sends each to the ranks that hold it, in rounds of bounded size.</summary>
internal sealed class RowEncoding
{
    public const int RoundValues = 4 << 20;

    private readonly FittedTable table;
    private readonly RowPlacement[] splits;
    private readonly RowSink? sink;
    private readonly int stride;
    private readonly bool[] receives;

    // [split][rank]: the first row that the rank has read, the next row to come from it, and the rows to send to it.
    private readonly long[][] starts, next;
    private readonly List<float>[][] outgoing;

    // The blocks that this rank has read; null if no index is wanted.
    private readonly List<IndexedBlock>? blocks;
    private long roundValues;

    // Without the standard's inversions, as in stored checkpoints.
    private uint checksum;

    private RowEncoding(FittedTable table, RowPlacement[] splits, RowSink? sink, List<IndexedBlock>? blocks)
    {
        this.table = table;
        this.splits = splits;
        this.sink = sink;
        this.blocks = blocks;
        stride = new RowFormat(table.Preprocessor).Stride;
        receives = Group.Concat(sink is not null);
        starts = [.. splits.Select((_, split) => Group.Starts(table.CountOwn((RowRole)split)))];
        next = Array.ConvertAll(starts, static ofRanks => ofRanks.ToArray());
        outgoing = Array.ConvertAll(splits, _ => Array.ConvertAll(receives, static _ => new List<float>()));
    }

    private ReadingGroup Group => table.Table.Group;

    /// <summary>Passes the rows that this rank holds to any sink, and fills any index. Collective.</summary>
    /// <returns>A checksum of all training rows, which does not depend on the number of ranks.</returns>
    /// <exception cref="InvalidDataException">The number of rows has changed since the table was prepared.</exception>
    public static uint Run(FittedTable table, RowPlacement[] splits, RowSink? sink, RowIndex? index, CancellationToken cancellationToken)
    {
        List<IndexedBlock>? blocks = index is null ? null : [];
        uint ofRows = new RowEncoding(table, splits, sink, blocks).Encode(cancellationToken);
        index?.Gather(blocks!, table.Table.Group);
        // Equal checksums let a run resume, but the best value in its checkpoint is one of this metric.
        return table.Preprocessor.Target.Metric is { } metric ? Crc32C.Of(MemoryMarshal.AsBytes(metric.AsSpan()), ofRows) : ofRows;
    }

    public static InvalidDataException Changed() => new("the data changed while it was being read: wait until it is complete");

    private uint Encode(CancellationToken cancellationToken)
    {
        var packer = new RowPacker(table.Preprocessor);
        Action<RowBlock>? begin = blocks is null ? null : BeginBlock;
        using IEnumerator<(EncodedRows Rows, bool[]? IsHeldOut)> batches = table.Read(begin)
            .Select(static batch => (batch.Rows, (bool[]?)batch.IsHeldOut))
            .Concat(table.ReadTest(begin).Select(static rows => (rows, (bool[]?)null))).GetEnumerator();
        for (bool hasMore = true; hasMore;)
        {
            hasMore = Group.Concat(Group.Together(EncodeRound)).Contains(true);
            for (int split = 0; split < splits.Length && Group.Size > 1; split++) Exchange(split);
        }

        return Group.Concat(checksum).Index().Aggregate(
            0u, (sum, rank) => Crc32C.Join(sum, rank.Item, (starts[0][rank.Index + 1] - starts[0][rank.Index]) * stride * sizeof(float)));

        // Rows that stay count too, so that no rank waits in an exchange while another encodes all of its rows.
        bool EncodeRound()
        {
            for (roundValues = 0; roundValues < RoundValues;)
            {
                cancellationToken.ThrowIfCancellationRequested();
                if (!batches.MoveNext()) return splits.Index().Any(split => Remaining(split.Index) > 0) ? throw Changed() : false;
                (EncodedRows rows, bool[]? isHeldOut) = batches.Current;
                foreach (int split in RowPacker.SplitsOf(isHeldOut)) Route(split, packer.Pack(rows, isHeldOut, split));
            }

            return true;
        }
    }

    private long Remaining(int split) => starts[split][Group.Rank + 1] - next[split][Group.Rank];

    private void BeginBlock(RowBlock stored) =>
        blocks!.Add(new(stored, Array.ConvertAll(next, ofRanks => (int)ofRanks[Group.Rank]), new int[splits.Length]));

    private void Route(int split, ReadOnlySpan<float> rows)
    {
        long first = next[split][Group.Rank];
        int count = rows.Length / stride;
        if (count > Remaining(split)) throw Changed();
        next[split][Group.Rank] += count;
        if (split == 0) checksum = ~Crc32C.Of(MemoryMarshal.AsBytes(rows), ~checksum);
        if (blocks is [.., var block])
        {
            block.Counts[split] += count;
            block.Checksum += IndexedBlock.Hash(split, first, rows, stride);
        }

        for (int rank = 0; rank < receives.Length; rank++)
        {
            (int First, int Count) held = splits[split].HeldBy(rank);
            (int start, int end) = RowPlacement.Overlap(first, count, held);
            if (start == end || !receives[rank]) continue;
            ReadOnlySpan<float> part = rows[(start * stride)..(end * stride)];
            roundValues += part.Length;
            if (rank == Group.Rank) sink!(split, (int)(first + start - held.First), part);
            else outgoing[split][rank].AddRange(part);
        }
    }

    private void Exchange(int split)
    {
        int held = splits[split].HeldBy(Group.Rank).First;
        foreach ((int rank, float[] rows) in Group.Exchange(Array.ConvertAll(outgoing[split], static rows => rows.ToArray())).Index())
        {
            outgoing[split][rank] = [];
            if (rows.Length == 0) continue;
            long first = Math.Max(next[split][rank], held);
            sink!(split, (int)(first - held), rows);
            next[split][rank] = first + (rows.Length / stride);
        }
    }
}
