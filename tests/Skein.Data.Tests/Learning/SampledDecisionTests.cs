using Skein.Data.Migrations;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Driver;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Stages;
using Skein.Data.Storage;

namespace Skein.Data.Tests;

/// <summary>The decisions that shape a model or a split, on tables that are far larger than their samples.</summary>
[Trait("Tier", "Full")]
public sealed class SampledDecisionTests
{
    private static readonly TablePlan Plan = new(new("y")) { Rules = DataRuleSet.Latest };

    [Theory]
    [InlineData("key", 7, ColumnType.Category)]
    [InlineData("key", 6, ColumnType.Number)]
    [InlineData("rare key", 7, ColumnType.Category)]
    [InlineData("rare key", 6, ColumnType.Number)]
    [InlineData("quantity", 7, ColumnType.Number)]
    public void Integer_keys_with_few_rows_each_are_found(string kind, int rules, ColumnType expected)
    {
        // With so many columns, one row in 13 is sampled.
        const int Rows = 40_000, Keys = Rows / 3;
        double[] zeros = new double[Rows];
        Column[] columns =
        [
            Fill("k", Rows, static row => row % Keys), Fill("x", Rows, static row => Draw(row, 1)), Fill("y", Rows, CreateTarget),
            .. Enumerable.Range(0, 200).Select(column => Column.FromNumbers($"z{column}", zeros)),
        ];
        TablePlan plan = Plan with { Rules = new(rules) };
        TableStage[] stages = [.. plan.Stages.Splitting, new IntegerKeyStage()];

        TableDraft[] drafts = ThreadGroup.Run(2, group => TablePreparation.Run(plan, new(Table.FromColumns(columns)), stages, group));

        Assert.All(drafts, draft => Assert.Equal(expected, draft.Inputs.Single(static input => input.Name == "k").Type));

        double CreateTarget(int row) => kind switch
        {
            "key" => Draw(row % Keys, 2) + (1.6 * Draw(row, 3)),
            "rare key" => row % Keys % 300 == 0 ? 1 : 0,
            _ => ((double)(row % Keys) / Keys) + Draw(row, 3),
        };
    }

    [Theory]
    [InlineData(4000, true, 7, true)]
    [InlineData(120_000, true, 7, true)]
    [InlineData(120_000, true, 6, false)]
    [InlineData(120_000, false, 7, false)]
    public void Episodes_of_a_rare_class_are_recognized(int rows, bool areTogether, int rules, bool expected)
    {
        DateTimeOffset?[] times = [.. Enumerable.Range(0, rows).Select(static row => DateTimeOffset.UnixEpoch.AddMinutes(row))];
        var table = Table.FromColumns([Column.FromDateTimes("t", times), Fill("y", rows, row => IsRare(row) ? 1 : 0)]);

        var prepared = PreparedTable.Prepare(Plan with { Rules = new(rules) }, new(table), ReadingGroup.Alone);

        Assert.Equal(expected, prepared.Preprocessor.Columns.OfType<DateTimeEncoder>().Single().HasEpisodes);

        bool IsRare(int row) => areTogether ? row % (rows / 4) < 25 : row % (rows / 100) == 0;
    }

    // Up to data rules 2, a sample of the hashes decides whether to search more than 2²⁰ rows.
    [Theory]
    [InlineData(2)]
    [InlineData(7)]
    public void A_few_duplicates_are_found_among_a_million_rows(int rules)
    {
        const int Different = 1 << 20;

        string[] notices = Split(Plan with { Rules = new(rules) }, new(CreateTable(Different + 20, static row => row % Different)));

        Assert.Contains(notices, static text => text.StartsWith("20 rows duplicate", StringComparison.Ordinal));
    }

    [Fact]
    public void Every_test_row_is_compared_with_every_row_of_a_large_table()
    {
        string[] notices = Split(Plan, new(CreateTable(60_000, static row => row), CreateTable(60_000, static row => 59_997 + row)));

        Assert.Contains(notices, static text => text.StartsWith("3 of 60,000 rows", StringComparison.Ordinal));
    }

    private static string[] Split(TablePlan plan, OpenedTables files) =>
        [.. TablePreparation.RunAlone(plan, files, plan.Stages.Splitting).Notices.Select(static notice => notice.Text)];

    private static Table CreateTable(int rows, Func<int, int> identify) =>
        Table.FromColumns([Fill("x", rows, row => identify(row) + 0.5), Fill("y", rows, static row => row % 2)]);

    private static Column Fill(string name, int rows, Func<int, double> cell) =>
        Column.FromNumbers(name, Enumerable.Range(0, rows).Select(cell).ToArray());

    private static double Draw(int key, int stream) => ValidationSplit.Mix((ulong)((8 * key) + stream)) % 1_000_000 / 1e6;
}
