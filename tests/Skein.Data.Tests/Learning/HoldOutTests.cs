using Skein.Data.Preprocessing.Splitting;

namespace Skein.Data.Tests;

/// <summary>Released runs resume only on these splits. The random draws come from a separate implementation of SplitMix64.</summary>
public sealed class HoldOutTests
{
    private static readonly HoldOut Quarter = new(0.25, Seed: 7);

    // Class 0 has the blocks 0 1 3 4 and 6 7 9 10, and class 1 the block 2 5 8 11. They draw their rows 0, 0 and 1.
    private static readonly short[] Labels = [0, 0, 1, 0, 0, 1, 0, 0, 1, 0, 0, 1];

    [Fact]
    public void Stratified_holds_out_one_row_of_each_block_of_a_class()
    {
        Assert.Equal([0, 5, 6], Quarter.Stratified(Enumerable.Range(0, 12).ToArray(), static row => Labels[row], classes: 2).HeldOut);
        Assert.Equal([0, 5, 6], HeldOut(Quarter.Roles(new(Labels))));
    }

    [Fact]
    public void A_part_of_the_rows_needs_only_the_totals_and_its_offsets()
    {
        Func<double, RowRole> roleOf = Quarter.Stratified([8, 4]).StartRoles("rows 4 to 11", offsets: [3, 1]);
        Assert.Equal([5 - 4, 6 - 4], HeldOut(Labels[4..].Select(label => roleOf(label))));
    }

    [Fact]
    public void Tables_hold_out_whole_units_or_the_latest_times()
    {
        Assert.Equal([1, 6], HeldOut(Quarter.Roles(new(new short[8], Units: [0, 1, 0, 0, 0, 0, 1, 0]))));
        Assert.Equal([0, 3], HeldOut(Quarter.Roles(new(new short[8], Times: [8, 1, 2, 7, 3, 4, 5, 6]))));
    }

    [Fact]
    public void A_cut_leaves_rows_on_both_sides()
    {
        Assert.Equal(7, Quarter.Latest([1, 2, 3, 4, 5, 6, 7, 8]));
        Assert.Equal(2, Quarter.Latest([1, 1, 1, 1, 1, 1, 1, 2]));
        Assert.Null(Quarter.Latest([3, 3]));
        Assert.Null(Quarter.Latest([]));
        Assert.Equal(0.75, Quarter.Hashed([0.1, 0.5, 0.9]));
        Assert.Equal(0.5, Quarter.Hashed([0.1, 0.2, 0.5]));
    }

    [Theory]
    [InlineData(0.25, 1, 18)]
    [InlineData(0.25, 7, 17)]
    [InlineData(0.25, 20, 16)]
    [InlineData(0.99, 1, 2)]
    public void Two_series_of_24_steps_hold_out_a_horizon_up_to_a_third(double share, int horizon, double first) =>
        Assert.Equal([first, first, first], ThreadGroup.Run(3, group => new HoldOut(share).LatestSteps(
            new(group, group.ShareOf<double>([.. Enumerable.Range(0, 48).Select(static row => row / 2)])), horizon)));

    [Theory]
    [InlineData(39, 0, 36)]
    [InlineData(70, 0, 63)]
    [InlineData(9, 2, 7)]
    [InlineData(1, 2, 0)]
    public void A_text_holds_out_its_last_tenth(int length, int min, int first) =>
        Assert.Equal(first, new HoldOut(0.1).LatestTokens(length, min));

    [Fact]
    public void Hashed_rows_depend_on_their_content_alone()
    {
        Assert.Equal(0.8384540140198182, HoldOut.Draw(5, seed: 7));
        double[] values = [.. Enumerable.Range(0, 16).Select(static row => row % 4)];
        Assert.Equal([3, 8, 10, 11, 12, 15], HoldOut.Hashed([Column.FromNumbers("x", values)], oneIn: 4).HeldOut);
    }

    [Fact]
    public void Its_text_is_the_one_in_the_digests_of_released_recommenders() =>
        Assert.Equal("HoldOut { Share = 0.25, Seed = 7 }", Quarter.ToString());

    private static int[] HeldOut(IEnumerable<RowRole> roles) =>
        [.. from row in roles.Index() where row.Item == RowRole.Validation select row.Index];
}
