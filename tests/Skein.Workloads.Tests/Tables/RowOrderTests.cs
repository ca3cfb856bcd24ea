using Skein.Data.Migrations;
using Skein.Workloads.Tables.Streaming;
using Skein.Workloads.Tasks;

namespace Skein.Workloads.Tests;

public sealed class RowOrderTests
{
    private const int Batch = 6144;

    [Theory]
    [InlineData(1, 100)]
    [InlineData(1500, 100)]
    [InlineData(4096, 100)]
    [InlineData(50_001, 1 << 20)]
    [InlineData(100_003, 2000)]
    [InlineData(1_200_001, 8)]
    public void Every_epoch_of_a_large_table_is_another_permutation(int count, int rowBytes)
    {
        var table = new RowOrder(count, rowBytes, IsLarge: true, DataRuleSet.Latest);
        long[] first = Read(table, 0, count);

        Assert.True(first.Order().SequenceEqual(Enumerable.Sequence(0L, count - 1, 1)));
        Assert.InRange(first.Zip(Read(table, 0, count, epoch: 1)).Count(static pair => pair.First == pair.Second), 0, 20);
    }

    // The slowest rank sets the time of a step. A batch cannot give 1,000 ranks fewer than 7 rows each, which is a speed-up of 878.
    [Theory]
    [InlineData(300_000, 1024, 1020)]
    [InlineData(1_000_000_007, 1024, 1020)]
    [InlineData(int.MaxValue, 64, 64)]
    [InlineData(10_000_019, 48, 46)]
    [InlineData(10_000_019, 1000, 680)]
    public void A_batch_divides_evenly_among_ranks_that_own_equal_ranges(int count, int ranks, double minSpeedUp)
    {
        long[] rows = Read(new RowOrder(count, 100, IsLarge: true, DataRuleSet.Latest), count / 3, 30 * Batch);

        double slowest = rows.Chunk(Batch).Average(batch => batch.CountBy(FindOwner).Max(static share => share.Value));

        Assert.InRange(Batch / slowest, minSpeedUp, ranks);

        long FindOwner(long row) => (((row + 1) * ranks) - 1) / count;
    }

    [Fact]
    public void Starting_in_mid_epoch_gives_the_same_rows_and_prefetches_them_but_no_earlier_window()
    {
        // Blocks of eight rows, so a window has 32,768.
        var table = new RowOrder(200_003, 2000, IsLarge: true, DataRuleSet.Latest);
        long[] all = Read(table, 0, table.Count);
        var blocks = new List<(int First, int Count)>();

        long[] slice = Read(table with { Prefetch = blocks.AddRange }, 100_000, 40_000);

        Assert.Equal(all[100_000..140_000], slice);
        IEnumerable<int> prefetched = blocks.SelectMany(static block => Enumerable.Range(block.First, block.Count));
        Assert.Equal(all[(3 * 32_768)..(6 * 32_768)].Order(), prefetched.Select(static row => (long)row).Order());
    }

    [Fact]
    public void Data_rules_4_keep_their_order()
    {
        var released = new long[Batch];
        BlockShuffle.Even(700_001, 100, 7, 0)(0, released);
        Assert.Equal(released, Read(new RowOrder(700_001, 100, IsLarge: true, new DataRuleSet(4)), 0, Batch));
    }

    private static long[] Read(RowOrder table, int start, int count, int epoch = 0)
    {
        var rows = new long[count];
        table.Shuffle(seed: 7, epoch)!(start, rows);
        return rows;
    }
}
