using System.Reflection;
using Skein.Data.Migrations;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Driver;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Stages;
using Skein.Data.Storage;
using Skein.Preprocessing.Series;

namespace Skein.Data.Tests;

public sealed class PreparationTests : TableTest
{
    private const int Rows = 600;

    private static readonly TablePlan Plan = new(new("y") { Ignored = ["customer", "step"] });

    [Theory]
    [InlineData(Rows, null, null, 4)]
    [InlineData(Rows, "customer", "step", 4)]
    [InlineData(20_000, "customer", null, 4)]
    [InlineData(20_000, null, null, 5)]
    [Trait("Tier", "Full")]
    public void Training_reads_four_times_and_once_more_to_sample_undeclared_groups(int rows, string? group, string? time, int expected)
    {
        int passes = 0;
        var table = Table.Open(WriteRows(rows), new() { Progress = read => passes += read == rows ? 1 : 0 });
        TablePlan plan = Plan with { Roles = Plan.Roles with { Group = group, Time = time } };

        Assert.NotEmpty(PreparedTable.Prepare(plan, new(table), ReadingGroup.Alone).Read().ToList());
        Assert.Equal(expected, passes);

        TablePreparation.RunAlone(plan, new(table), plan.Stages.Splitting);
        Assert.Equal(expected + 2, passes);
    }

    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    public void A_stage_gets_the_usable_rows_of_all_ranks_in_order(int ranks)
    {
        // Row 100 has a bad input, and row 300 no target. The bad cell of row 500 is in an ignored column, so that row is usable.
        string path = WriteRows(Rows, (100, "c1,100,oops,a"), (300, "c1,300,1.5,"), (500, "c1,oops,2.5,a"));
        IEnumerable<double> steps = Enumerable.Range(0, Rows).Except([100, 300]).Select(static row => row == 500 ? 1.0 / 0 : row);

        TableDraft[] drafts = ThreadGroup.Run(ranks, group =>
            TablePreparation.Run(Plan, new(Table.Open(path, new() { SkipBadRows = true })), [.. Plan.Stages.All, new StepStage()], group));

        Assert.All(drafts, draft => Assert.Equal(steps, draft.Get<double[]>()));
    }

    [Fact]
    public void Every_option_of_a_plan_changes_its_digest()
    {
        TablePlan plan = Plan with { Source = new("a.csv", null, new()) };
        TablePlan[] others =
        [
            .. Vary(() => plan with { }),
            .. Vary(() => plan.Roles with { }).Select(roles => plan with { Roles = roles }),
            .. Vary(() => new TableOptions()).Select(reading => plan with { Source = new("a.csv", null, reading) }),
            plan with { Stages = plan.Stages with { Fitting = [new EncoderStage { KeepsConstants = true }] } },
        ];

        Assert.Distinct(others.Append(plan).Select(PlanDigest.Compute));
        Assert.Equal(PlanDigest.Compute(plan), PlanDigest.Compute(plan with { Roles = new("y") { Ignored = ["customer", "step"] } }));
    }

    /// <summary>Returns one copy for each option, with another value.</summary>
    private static IEnumerable<T> Vary<T>(Func<T> copy)
    {
        object[] values =
        [
            "other", ';', true, 7, 7L, 0.5, 0.5f, NumberFeatures.Both, new[] { "customer,step" }, new[] { WindowStatistic.Std },
            new Dictionary<string, ColumnType> { ["x"] = ColumnType.Text }, new ColumnRoles("z"), new DataRuleSet(1), new Target("z"),
            new TableSource("a.csv", "b.csv", new()), new TablePreprocessor([new BooleanEncoder { Name = "x" }], new("z")),
            TableStages.Supervised with { Fitting = [new EncoderStage()] }, NgramUse.Always, new SplitLeak("z", null),
        ];
        foreach (PropertyInfo option in typeof(T).GetProperties().Where(static one => one is { CanWrite: true, Name: not "Progress" }))
        {
            T changed = copy();
            option.SetValue(changed, values.First(option.PropertyType.IsInstanceOfType));
            yield return changed;
        }
    }

    private string WriteRows(int rows, params (int Row, string Line)[] odd)
    {
        string[] lines = [.. Enumerable.Range(0, rows).Select(static row => $"c{row / 5},{row},{row * 7 % 601}.25,{"ab"[row % 2]}")];
        foreach ((int row, string line) in odd) lines[row] = line;
        return Write($"customer,step,x,y\n{string.Join('\n', lines)}\n");
    }

    private sealed class StepStage : StatisticStage<KeySample>
    {
        public override TablePass Pass => TablePass.Training;

        protected override IEnumerable<KeySample> CreateStatistics(TableDraft draft) =>
            [new([new("step", ColumnKind.Number)], interval: 1, firstRow: 0) { IncludesHeldOut = true }];

        protected override void Apply(TableDraft draft, KeySample[] statistics) => draft.Set(statistics[0].CopyKeys(0));
    }
}
