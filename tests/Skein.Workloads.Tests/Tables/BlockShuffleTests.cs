using Skein.Training.Data;
using Skein.Workloads.Tasks;

namespace Skein.Workloads.Tests;

public sealed class BlockShuffleTests
{
    // Eight rows to a block, so a window has up to 4,096.
    private const int RowBytes = 8 << 10;

    [Theory]
    [InlineData(4097, RowBytes)]
    [InlineData(8192, RowBytes)]
    [InlineData(50_001, RowBytes)]
    [InlineData(1500, 1 << 20)]
    [InlineData(600_000, 8)]
    public void Every_epoch_is_another_permutation(int count, int rowBytes)
    {
        long[] first = Order(count, rowBytes, 0, 0);
        Assert.True(first.Order().SequenceEqual(Enumerable.Range(0, count).Select(static row => (long)row)));
        Assert.True(first.SequenceEqual(Order(count, rowBytes, 0, 0)));
        Assert.InRange(first.Zip(Order(count, rowBytes, 0, 1)).Count(static pair => pair.First == pair.Second), 0, 20);
        Assert.InRange(first.Zip(Order(count, rowBytes, 1, 0)).Count(static pair => pair.First == pair.Second), 0, 20);
    }

    // A uniform shuffle would give a rank 192 ± 13 rows of a batch.
    [Theory]
    [InlineData(50_001, RowBytes)]
    [InlineData(20_000, 1 << 20)]
    [InlineData(700_001, 100)]
    [Trait("Tier", "Full")]
    public void Even_order_is_a_permutation_whose_batches_draw_equally_from_eight_ranges(int count, int rowBytes)
    {
        long[] order = new long[count], slice = new long[1000];
        BlockShuffle.Even(count, rowBytes, 1, 0)(0, order);

        Assert.True(order.Order().SequenceEqual(Enumerable.Sequence(0L, count - 1, 1)));
        Assert.All(order.Chunk(1536), batch => Assert.InRange(batch.CountBy(row => row * 8 / count).Max(static one => one.Value), 1, 202));
        BlockShuffle.Even(count, rowBytes, 1, 0)(15_000, slice);
        Assert.Equal(order[15_000..16_000], slice);
        BlockShuffle.Even(count, rowBytes, 1, 1)(15_000, slice);
        Assert.InRange(slice.Intersect(order[15_000..16_000]).Count(), 0, 100);
    }

    [Fact]
    public void Starting_in_mid_epoch_gives_the_same_rows_and_reads_no_earlier_block()
    {
        long[] all = Order(50_001, RowBytes, 3, 2), slice = new long[5000];
        var blocks = new List<(int First, int Count)>();

        BlockShuffle.For(all.Length, RowBytes, 3, 2, blocks.AddRange)!(40_000, slice);

        Assert.Equal(all[40_000..45_000], slice);
        HashSet<long> read =
            [.. blocks.SelectMany(static block => Enumerable.Range(block.First, block.Count)).Select(static row => (long)row)];
        Assert.True(read.IsSupersetOf(slice));
        Assert.False(read.Overlaps(all[..(40_000 - 4096)]));
    }

    [Fact]
    public void Batches_of_sorted_rows_are_as_mixed_as_with_a_uniform_shuffle()
    {
        const int Count = 409_600, Batch = 1024;
        double variance = Order(Count, RowBytes, 0, 0).Chunk(Batch)
            .Average(static batch => Math.Pow(batch.Average(static row => row < Count / 2 ? 0 : 1) - 0.5, 2));

        // The binomial variance of a class's share.
        Assert.InRange(variance, 0, 0.25 / Batch);
    }

    private static long[] Order(int count, int rowBytes, long seed, int epoch)
    {
        EpochOrder order = BlockShuffle.For(count, rowBytes, seed, epoch)!;
        var rows = new long[count];
        order(0, rows);
        return rows;
    }
}
