using Skein.Data.Preprocessing.Plan;
using Skein.Workloads.Recovery;
using Skein.Workloads.Tables.Streaming;

namespace Skein.Workloads.Tables.Recovery;

/// <summary>Encodes the rows that only a lost rank held. The ranks divide the reading, and pass each row to its new owners.</summary>
/// <param name="index">Where the rows are stored.</param>
/// <param name="preprocessor">The fitted preprocessing.</param>
/// <param name="files">The job's files, which are opened only if this rank reads.</param>
internal sealed class LostRows(RowIndex index, TablePreprocessor preprocessor, Lazy<OpenedTables> files)
{
    // Bounds the memory of the rows that wait to be sent.
    private const int WaveValues = 16 << 20;

    private readonly RowFormat format = new(preprocessor);

    /// <summary>Passes this rank the lost rows that it is to hold. Collective.</summary>
    /// <param name="gaps">The lost rows of each split.</param>
    /// <param name="wanted">The rows of each split that this rank is to hold.</param>
    /// <param name="group">The ranks.</param>
    /// <param name="write">Takes a split, the index of a row in it, and the rows from there on.</param>
    /// <exception cref="InvalidDataException">The files do not give the same rows as before.</exception>
    public void Restore(IReadOnlyList<RowSpan>[] gaps, RowSpan[] wanted, ReadingGroup group, Action<int, int, float[]> write)
    {
        int[] needed = [.. Enumerable.Range(0, index.Blocks.Count).Where(block => IsNeeded(index.Blocks[block], gaps))];
        long largest = index.Blocks.Max(static block => block.Counts.Sum());
        int blocksPerWave = (int)Math.Max(1, WaveValues / (largest * format.Stride));
        int[][] waves = [.. group.ShareOf(needed).Chunk(blocksPerWave)];
        int waveCount = group.Concat(waves.Length).Max();
        for (int wave = 0; wave < waveCount; wave++)
        {
            int[] blocks = waves.ElementAtOrDefault(wave) ?? [];
            EncodedRange[][] runs = group.Together(() => FindRuns(blocks).Select(Encode).ToArray());
            for (int split = 0; split < wanted.Length; split++) Send(runs, split, wanted[split], group, write);
        }
    }

    private static bool IsNeeded(IndexedBlock block, IReadOnlyList<RowSpan>[] gaps) =>
        gaps.Index().Any(split => split.Item.Any(new RowSpan(block.Firsts[split.Index], block.Counts[split.Index]).Overlaps));

    /// <summary>Joins the blocks that follow each other in a file, so that it is opened and decoded once for all of them.</summary>
    private IEnumerable<IndexedBlock[]> FindRuns(int[] blocks)
    {
        int start = 0;
        for (int end = 1; end <= blocks.Length; end++)
        {
            if (end < blocks.Length && Follows(blocks[end - 1], blocks[end])) continue;
            yield return Array.ConvertAll(blocks[start..end], block => index.Blocks[block]);
            start = end;
        }
    }

    private bool Follows(int earlier, int later)
    {
        RowBlock first = index.Blocks[earlier].Stored;
        RowBlock second = index.Blocks[later].Stored;
        return later == earlier + 1 && first.File == second.File && first.IsTest == second.IsTest;
    }

    /// <summary>Returns the rows of a run for each split.</summary>
    private EncodedRange[] Encode(IndexedBlock[] run)
    {
        RowSpan[] spans = [.. run[0].Firsts.Select((first, split) => new RowSpan(first, run.Sum(block => block.Counts[split])))];
        EncodedRange[] ranges = Array.ConvertAll(spans, rows => new EncodedRange(rows, new float[rows.Count * format.Stride]));
        var filled = new int[ranges.Length];
        var packer = new RowPacker(preprocessor);
        RowBlock[] stored = Array.ConvertAll(run, static block => block.Stored);
        foreach ((EncodedRows rows, bool[]? isHeldOut) in RowBlock.Encode(stored, files.Value, preprocessor, index.Weights))
        {
            foreach (int split in RowPacker.SplitsOf(isHeldOut))
            {
                ReadOnlySpan<float> packed = packer.Pack(rows, isHeldOut, split);
                if (!packed.TryCopyTo(ranges[split].Values.AsSpan(filled[split]))) throw RowEncoding.Changed();
                filled[split] += packed.Length;
            }
        }

        uint difference = 0;
        foreach (IndexedBlock block in run) difference += block.Checksum;
        foreach ((int split, EncodedRange range) in ranges.Index())
        {
            difference -= IndexedBlock.Hash(split, range.Rows.First, range.Values, format.Stride);
        }

        return difference == 0 ? ranges : throw RowEncoding.Changed();
    }

    private void Send(EncodedRange[][] runs, int split, RowSpan wanted, ReadingGroup group, Action<int, int, float[]> write)
    {
        EncodedRange[] own = Array.ConvertAll(runs, run => run[split]);
        var transfer = RangeTransfer.Plan(group, Array.ConvertAll(own, static range => range.Rows), [wanted]);
        transfer.Run(format.Stride, Read, (first, values) => write(split, first, values));

        float[] Read(RowSpan rows)
        {
            EncodedRange range = own.First(range => range.Rows.Contains(rows.First));
            return range.Values.AsSpan((rows.First - range.Rows.First) * format.Stride, rows.Count * format.Stride).ToArray();
        }
    }

    private sealed record EncodedRange(RowSpan Rows, float[] Values);
}
