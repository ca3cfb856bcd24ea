using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Tests;

public sealed class StatisticsTests
{
    [Fact]
    public void Sketch_is_close_to_exact_quantiles_and_independent_of_order_and_merging()
    {
        var random = new Random(1);
        float[] values = [.. Enumerable.Range(0, 20_000).Select(_ => (float)(1.7e6 + (1000 * random.NextDouble()))), 3e38f, -3e38f];
        NumberSketch whole = new(), first = new(), second = new();
        foreach (float value in values) whole.Add(value);
        Array.Sort(values);
        foreach (float value in values[..100]) first.Add(value);
        foreach (float value in values[100..]) second.Add(value);
        using var written = new BinaryReader(new MemoryStream(RowPass.Pack(second)));
        first.Merge(written);

        Assert.Equal(whole.Quantiles(0, 0.25, 0.5, 0.9, 1), first.Quantiles(0, 0.25, 0.5, 0.9, 1));
        Assert.Equal(values[values.Length / 4], whole.Quantiles(0.25)[0], tolerance: 1f);
    }

    [Theory]
    [InlineData(0, 1)]
    [InlineData(100, 0.001)]
    [InlineData(-5, 1)]
    public void Sketch_of_batches_equals_that_of_single_values(double center, double spread)
    {
        var random = new Random(1);
        float[] odd = [float.NaN, float.PositiveInfinity, (float)center];
        float[] values =
            [.. Enumerable.Range(0, 40_000).Select(i => i % 50 == 0 ? odd[i % 3] : (float)(center + (spread * Math.Sin(random.Next()))))];
        NumberSketch single = new(), batched = new();
        foreach (float value in values) single.Add(value);
        foreach (float[] batch in values.Chunk(8192)) batched.Add(batch);

        Assert.Equal(
            (single.Count, single.Missing, single.Distinct, single.Minimum, single.Maximum, single.Moments()),
            (batched.Count, batched.Missing, batched.Distinct, batched.Minimum, batched.Maximum, batched.Moments()));
    }

    [Theory]
    [InlineData(1, 1)]
    [InlineData(2, 1)]
    [InlineData(3, 7)]
    public void Frequent_values_survive_a_flood_of_unique_ones_in_any_order(int seed, int ranks)
    {
        string[] values =
        [
            .. Enumerable.Repeat("often", 70), .. Enumerable.Repeat("more", 71), .. Enumerable.Repeat("rare", 30),
            .. Enumerable.Range(0, 900).Select(static i => $"{i}"),
        ];
        new Random(seed).Shuffle(values);
        var counts = new ValueCounts(capacity: 16);
        foreach (string[] share in values.Chunk(values.Length / ranks))
        {
            var own = new ValueCounts(capacity: 16);
            foreach (string value in share) own.Add(value);
            using var written = new BinaryReader(new MemoryStream(RowPass.Pack(own)));
            counts.Merge(written);
        }

        Assert.True(counts.NeedsRecount);

        counts = counts.Recount();
        foreach (string value in values) counts.Add(value);

        Assert.Equal(["more", "often"], counts.FindTopByCount(limit: 10, minimumCount: 1));
    }

    [Fact]
    public void Split_holds_out_the_share_of_each_class_and_keeps_a_single_row_for_training()
    {
        long[] rows = [1000, 50, 1];
        ValidationSplit split = new(rows, 0.2, seed: 0), other = new(rows, 0.2, seed: 1);

        Assert.Equal([200, 10, 0], Enumerable.Range(0, 3).Select(label => HeldOut(split, label).Length));
        Assert.Equal((841, 210), (split.TrainingRows, split.ValidationRows));
        Assert.NotEqual(HeldOut(split, 0), HeldOut(other, 0));
        Assert.Equal(1, new ValidationSplit([2, 2], 0.01, 0).ValidationRows);

        int[] HeldOut(ValidationSplit of, int label) => [.. Enumerable.Range(0, (int)rows[label]).Where(row => of.IsHeldOut(label, row))];
    }
}
