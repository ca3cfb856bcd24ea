using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Storage;

namespace Skein.Data.Tests;

public sealed class DividedSplitTests : TableTest
{
    /// <summary>The digests are those of release e6fa931b.</summary>
    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("plain", "093dd58ee5c2")]
    [InlineData("numbers", "be691519a4e0")]
    [InlineData("unlabeled", "7e8acc2ed964")]
    [InlineData("first copies numbers", "b98107e8d76b")]
    [InlineData("fold", "501d78a5aa39")]
    [InlineData("copies", "378cb4461747")]
    [InlineData("copies groups", "6064877cb60a")]
    [InlineData("chained copies groups", "7e71f0c893ce")]
    [InlineData("copies groups fold", "547fd2e9a3a7")]
    [InlineData("times", "164a9cf3ab85")]
    [InlineData("copies groups times", "97cdaa8ce3b5")]
    [InlineData("copies times fold", "75b136407fba")]
    [InlineData("bad copies tested", "6eee53d2cc06")]
    [InlineData("groups times tested", "4187b54bcbb6")]
    [InlineData("copies tested validated", "2cc93c33e8d3")]
    public void Any_ranks_and_files_give_one_result_and_small_tables_keep_the_released_one(string name, string released)
    {
        int releasedRules = name.StartsWith("first", StringComparison.Ordinal) ? 1 : 2;
        foreach (int rules in (int[])[releasedRules, 3])
        {
            PreparedTable alone = Prepare(name, ranks: 1, files: 1, rules)[0];
            Assert.Equal(rules == 3, alone.IsLarge);
            if (!alone.IsLarge) Assert.Equal(released, SplitCases.DigestOf(alone));
            (string digest, float[] features) = (SplitCases.DigestOf(alone), FeaturesOf(alone));

            foreach ((int ranks, int files) in ((int, int)[])(alone.IsLarge ? [(2, 5), (7, 2)] : [(3, 1)]))
            {
                PreparedTable[] shares = Prepare(name, ranks, files, rules);

                Assert.Equal(digest, SplitCases.DigestOf(shares));
                Assert.Equal(features, FeaturesOf(shares));
                Assert.All(shares, share => Assert.Equal(alone.Findings, share.Findings));
                Assert.All(shares, share => Assert.InRange(SplitCases.RolesOf(share).Length, 1, 900 / ranks));
                Assert.Equal(alone.Split.TrainingRows, shares.Sum(static share => share.Fitted.CountOwn(RowRole.Training)));
                Assert.Equal(alone.TestRows, shares.Sum(static share => share.Fitted.CountOwn(RowRole.Test)));
            }
        }

        static float[] FeaturesOf(params PreparedTable[] shares) => [.. shares.SelectMany(static share => share.Read())
            .Select(static batch => batch.Rows).Concat(shares.SelectMany(static share => share.Fitted.ReadTest()))
            .SelectMany(static rows => rows.Features)];
    }

    [Theory]
    [InlineData("copies")]
    [InlineData("copies groups")]
    [InlineData("copies times")]
    [InlineData("copies groups times")]
    [InlineData("copies groups fold")]
    [Trait("Tier", "Full")]
    public void No_duplicate_group_or_later_time_is_on_both_sides_of_a_large_table(string name)
    {
        RowRole[] roles = [.. Prepare(name, ranks: 3, files: 1, rules: 3).SelectMany(SplitCases.RolesOf)];

        var sides = File.ReadLines(Path.Join(Folder, "train-0.csv")).Skip(1).Select(static line => line.Split(',')).Zip(roles).ToLookup(
            static row => row.Second,
            static row => (Features: string.Join(',', row.First[..^3]), User: row.First[^3], Step: int.Parse(row.First[^2], null)));
        var (trained, held) = (sides[RowRole.Training], sides[sides.Contains(RowRole.Test) ? RowRole.Test : RowRole.Validation]);
        Assert.InRange(held.Count(), 80, 220);
        Assert.Empty(trained.IntersectBy(held.Select(static row => row.Features), static row => row.Features));
        Assert.Equal(
            name.Contains("groups", StringComparison.Ordinal),
            !trained.IntersectBy(held.Select(static row => row.User).Except([""]), static row => row.User).Any());
        Assert.Equal(
            name.Contains("times", StringComparison.Ordinal), trained.Max(static row => row.Step) < held.Min(static row => row.Step));
    }

    [Theory]
    [InlineData(null, null)]
    [InlineData("g", null)]
    [InlineData("g", "x")]
    [Trait("Tier", "Full")]
    public void Ranks_without_rows_take_part(string? groups, string? times)
    {
        string path = Write("x,g,y\n1.5,a,0.5\n2.5,a,1.5\n2.5,b,4.5\n4.5,c,3.5\n7.5,d,2.5\n");
        var plan = new TablePlan(new("y") { Group = groups, Time = times }) { Source = new(path, null, new()), MaxSmallRows = 0 };

        PreparedTable[] shares = ThreadGroup.Run(7, group => SplitCases.Prepare(plan, group));

        Assert.Equal(SplitCases.DigestOf(SplitCases.Prepare(plan)), SplitCases.DigestOf(shares));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void The_samples_of_the_leakage_checks_span_all_shares()
    {
        // The target is constant within each share.
        double[] rows = [.. Enumerable.Range(0, 60_000).Select(static row => row + 0.5)];
        Column[] columns = [Column.FromNumbers("time", rows), Column.FromTexts("y", [.. rows.Select(row => $"k{(int)row / 20_000}")])];
        var plan = new TablePlan(new("y"));
        var files = new OpenedTables(Table.FromColumns(columns));

        PreparedTable[] shares = ThreadGroup.Run(3, group => PreparedTable.Prepare(plan, files, group));

        Assert.Equal(SplitCases.DigestOf(PreparedTable.Prepare(plan, files, ReadingGroup.Alone)), SplitCases.DigestOf(shares));
        Assert.All(shares, static share => Assert.Collection(
            share.Warnings, static text => Assert.Contains("drifts with 'time'", text, StringComparison.Ordinal),
            static text => Assert.Contains("'time' alone predicts", text, StringComparison.Ordinal)));
    }

    [Fact]
    public void Hosts_with_their_own_files_each_hold_out_their_validation_file()
    {
        for (int host = 0; host < 2; host++) SplitCases.Write("tested validated", Path.Join(Folder, $"{host}"), files: 1, seed: host);

        PreparedTable[] shares = ThreadGroup.Run(4, PrepareHost, ranksPerHost: 2);

        // Of the 55 rows of each validation file, 3 (rows 0, 297 and 594 of the table) are in the test file too.
        Assert.Equal([0, 52, 0, 52], shares.Select(static share => share.Fitted.CountOwn(RowRole.Validation)));
        File.Delete(Path.Join(Folder, "1", "valid.csv"));
        var error = Assert.Throws<InvalidDataException>(() => ThreadGroup.Run(4, PrepareHost, ranksPerHost: 2));
        Assert.Contains("no validation files on rank 2", error.Message, StringComparison.Ordinal);

        PreparedTable PrepareHost(ReadingGroup group) =>
            SplitCases.Prepare(SplitCases.Plan("plain", Path.Join(Folder, $"{group.Rank / 2}")), group);
    }

    [Fact]
    public void Retraining_adds_the_categories_of_every_share()
    {
        SplitCases.Write("plain", Folder, files: 1, rows: 200);
        TablePlan plan = SplitCases.Plan("plain", Folder);
        plan = plan with { Initial = SplitCases.Prepare(plan).Preprocessor };
        SplitCases.Write("plain", Folder, files: 2);

        PreparedTable[] shares = ThreadGroup.Run(3, group => SplitCases.Prepare(plan, group));

        Assert.Equal(SplitCases.DigestOf(SplitCases.Prepare(plan)), SplitCases.DigestOf(shares));
        Assert.Contains("c9", shares[0].Preprocessor.Columns.OfType<CategoryEncoder>().First().Values);
    }

    [Theory]
    [InlineData(3, 1)]
    [InlineData(3, 4)]
    [InlineData(500, 1)]
    [InlineData(500, 4)]
    [Trait("Tier", "Full")]
    public void Buckets_keep_units_whole_and_give_every_fold_its_share_of_rare_classes(int classes, int unitRows)
    {
        // Every class but the last has 10 units.
        int[] units = [.. Enumerable.Range(0, 40_000).Select(row => row / unitRows)];
        short[] labels = Array.ConvertAll(units, unit => (short)Math.Min(unit / 10, classes - 1));
        var keys = new RowKeys(labels, unitRows > 1 ? units : null) { IsLarge = true };

        int[] folds = Divided(keys, static own => own.Folds(5, seed: 3));

        Assert.Equal(keys.Folds(5, seed: 3), folds);
        Assert.NotEqual(keys.Folds(5, seed: 4), folds);
        Assert.Equal(40_000 / unitRows, units.Zip(folds).Distinct().Count());
        Assert.All(folds.CountBy(static fold => fold), static fold => Assert.InRange(fold.Value, 7900, 8100));
        Assert.Equal(5 * classes, labels.Zip(folds).Distinct().Count());
    }

    [Fact]
    public void Many_groups_that_span_all_times_keep_the_held_out_share()
    {
        int[] rows = [.. Enumerable.Range(0, 20_000)];
        var keys = new RowKeys(new short[20_000], [.. rows.Select(static row => row % 2000)], [.. rows], true) { IsLarge = true };

        RowRole[] roles = Divided(keys, new HoldOut(0.2).Roles);

        ILookup<RowRole, int> sides = rows.ToLookup(row => roles[row], static row => row % 2000);
        Assert.Equal(new HoldOut(0.2).Roles(keys), roles);
        Assert.Empty(sides[RowRole.Training].Intersect(sides[RowRole.Validation]));
        Assert.Equal(0.25, (double)sides[RowRole.Validation].Count() / sides[RowRole.Training].Count(), tolerance: 0.005);
    }

    [Fact]
    public void Blocks_of_time_follow_a_stable_sort_of_all_ranks()
    {
        double[] times = [.. Enumerable.Range(0, 203).Select(static row => (row * 5 % 13) - 6.0)];
        int[] sorted = [.. Enumerable.Range(0, 203).OrderBy(row => times[row])];

        byte[] blocks = Divided(new(new short[203], Times: times), static own => own.Blocks()!);

        Assert.Equal(sorted.Select(static (_, rank) => (byte)(rank * 10 / 203)), sorted.Select(row => blocks[row]));
    }

    [Fact]
    public void A_long_chain_of_duplicates_joins_its_groups()
    {
        // Rows 2i and 2i + 1 are a group, and in the first 300 groups, row 2i is a copy of the row before it.
        int[] order = [.. Enumerable.Range(0, 2000)];
        new Random(1).Shuffle(order);
        int[] units = Array.ConvertAll(order, static row => ~(row / 2));
        int[] copies = Array.ConvertAll(order, static row => row is > 0 and < 600 && row % 2 == 0 ? row - 1 : row);

        int[][] joined = ThreadGroup.Run(
            3, group => Duplicates.JoinGroups(group, ByKey.KeysOf(group.ShareOf(units)), group.ShareOf(units), group.ShareOf(copies))!);

        int first = units.First(static unit => ~unit < 300);
        Assert.Equal(units.Select(unit => ~unit < 300 ? first : unit), joined.SelectMany(static own => own));
    }

    [Fact]
    public void Keys_are_counted_over_ranks_and_slices()
    {
        ulong[] keys = [.. Enumerable.Range(0, 140_000).Select(static row => (ulong)(row % 60_000))];

        var results = ThreadGroup.Run(2, group => (Counts: ByKey.Count(group, group.ShareOf(keys), out long distinct), distinct));

        Assert.Equal(Array.ConvertAll(keys, static key => key < 20_000 ? 3 : 2), results.SelectMany(static own => own.Counts).ToArray());
        Assert.All(results, static own => Assert.Equal(60_000, own.distinct));
    }

    [Fact]
    public void A_row_has_the_same_hash_at_any_place_in_a_batch()
    {
        double[] values = [0.0, -0.0, double.NaN, 1.5, -7, double.PositiveInfinity, 3e200, 2];

        Assert.Equal(values.SelectMany(value => PrintsOf(value)), PrintsOf(values));
        Assert.Equal(7, PrintsOf(values).Distinct().Count());

        static ulong[] PrintsOf(params double[] cells)
        {
            var prints = new ulong[cells.Length];
            CellKeys.AddHashes(Column.FromNumbers("x", cells), 0, prints);
            return prints;
        }
    }

    [Fact]
    public void A_test_row_with_a_bad_cell_in_an_unused_column_has_a_key()
    {
        var options = new TableOptions { SkipBadRows = true };
        string path = Write("x,same,y\n1.5,7,0.5\n2.5,7,1.5\n3.5,7,4.5\n4.5,7,3.5\n");
        var test = Table.Open(Write("x,same,y\n8.5,7,1\n8.5,7,2\n9.5,oops,3\n", "other.csv"), options);

        var table = new PreparedTable(Table.Open(path, options), new("y") { TestData = test });

        Assert.Equal((3, 3), (table.TestRows, table.Keys.Of(RowRole.Test).Count));
    }

    private static T[] Divided<T>(RowKeys keys, Func<RowKeys, T[]> split) => [.. ThreadGroup.Run(3, group => split(keys with
    {
        Labels = group.ShareOf(keys.Labels),
        Units = keys.Units is null ? null : group.ShareOf(keys.Units),
        Times = keys.Times is null ? null : group.ShareOf(keys.Times),
        Group = group,
    })).SelectMany(static own => own)];

    private PreparedTable[] Prepare(string name, int ranks, int files, int rules)
    {
        Array.ForEach(Directory.GetFiles(Folder), File.Delete);
        SplitCases.Write(name, Folder, files);
        return ThreadGroup.Run(ranks, group => SplitCases.Prepare(SplitCases.Plan(name, Folder, rules), group));
    }
}
