using Skein.Core.Notices;
using Skein.Data.Migrations;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Storage;
using Skein.Data.Tables.Inference;
using Skein.Preprocessing.Csv;

namespace Skein.Data.Tests;

/// <summary>Units, keys and outliers follow from the values of a table.</summary>
public sealed class RawExportTests : TableTest
{
    private static readonly TableOptions Latest = new TableOptions { Separator = ';' }.Under(DataRuleSet.Latest);

    private readonly Random random = new(1);

    [Theory]
    [InlineData("450,-\n1.250,- €\n449,90\n450,50-\n-3,--\n7,\u2013", "450 / 1250 / 449.9 / -450.5 / -3 / 7")]
    [InlineData("1'200.-\n12.50\n12-", "1200 / 12.5 / -12")]
    [InlineData("1248 CC\n998 CC\n0\n1498CC", "1248 / 998 / 0 / 1498")]
    [InlineData("1248 CC\n998 cc\n7 Cc", "1248 / 998 / 7")]
    [InlineData("R$ 462,50\n-R$ 1.200,00\nR$ -3\n(R$ 1,50)", "462.5 / -1200 / -3 / -1.5")]
    [InlineData("741,50 zł\n1 200 zł\n5,- zł", "741.5 / 1200 / 5")]
    [InlineData("85.20 m2\n.5 m2\n7 m2", "85.2 / 0.5 / 7")]
    [InlineData("900 sq ft\n1,200 sq ft\n7 sq ft", "900 / 1200 / 7")]
    [InlineData("950 km\n150.000 km\n1.200 km", "950 / 150000 / 1200")]
    [InlineData("135万\n98.5万\n1200万", "135 / 98.5 / 1200")]
    [InlineData("Rs.500\nRs. 1,20,000\nRs.7", "500 / 120000 / 7")]
    public void Prices_and_quantities_are_numbers(string cells, string expected) =>
        Assert.Equal($"x:number / {expected}", Dump(Write($"x\n{cells}\n"), Latest));

    [Theory]
    [InlineData("A12\nA13\nA7", false)]
    [InlineData("A12B\nA13B\nA7B", false)]
    [InlineData("Room 12\nRoom 13\nRoom 7", false)]
    [InlineData("(12 kg)\n(13 kg)\n(7 kg)", false)]
    [InlineData("12-DE\n13-DE\n7-DE", false)]
    [InlineData("12A\n13B\n7C", false)]
    [InlineData("36 months\n60 months\n36 months", false)]
    [InlineData("12B\n13B\n7B", true)]
    [InlineData("012 kg\n013 kg\n007 kg", true)]
    [InlineData("12 kg\n13 kg\n7 lb", true)]
    [InlineData("12 MW\n13 MW\n7 mW", true)]
    [InlineData("12 GB\n13 GB\n7 Gb", true)]
    public void Codes_and_mixed_units_stay_categories(string cells, bool namesOption)
    {
        var table = Table.Open(Write($"x\n{cells}\n"), Latest);
        var profile = TableProfile.Infer(table);

        Assert.Equal(ColumnType.Category, profile.Columns[0].Type);
        Assert.Equal(namesOption, Mentions(profile.Notices, "--column x:number"));
        if (namesOption) Assert.Equal(13, TableProfile.Infer(table, ColumnTypes.ParseOverrides(["x:number"])).Columns[0].Max);
    }

    [Theory]
    [InlineData(5, "-450", ColumnType.Category)]
    [InlineData(6, "450", ColumnType.Number)]
    public void Runs_and_models_read_dashed_cents_by_their_own_rules(int rules, string expected, ColumnType withTwoDashes)
    {
        TableOptions options = Latest.Under(new(rules));
        string path = Write("x\n450,-\n9,90\n");
        var stored = TableReading.FromJson(TableProfile.Infer(Table.Open(path, options)).Reading.ToJson());

        foreach (Table table in (Table[])[Table.Open(path, options), Table.Open(path, Latest).As(stored)])
        {
            Assert.Equal($"x:number / {expected} / 9.9", Dump(table));
            Assert.Equal(rules == 5, Mentions(table.Notices, "read as negative"));
        }

        Assert.Equal(withTwoDashes, TableProfile.Infer(Table.Open(Write("x\n4,--\n5,--\n"), options)).Columns[0].Type);
    }

    [Theory]
    [InlineData("m2")]
    [InlineData("sq ft")]
    public void A_federation_is_told_to_remove_a_unit(string unit)
    {
        Table table = Table.Open(WriteRows("x", 20, row => $"{row} {unit}"), Latest).WithoutUnits();
        Assert.True(Mentions(TableProfile.Infer(table).Notices, "remove the unit"));
    }

    [Fact]
    public void Placeholders_do_not_hide_smaller_outliers()
    {
        var sketch = new NumberSketch();
        for (int rank = 1; rank <= 2000; rank++) sketch.Add(1000 / MathF.Pow(rank, 0.25f));
        Array.ForEach<float>([6000, 7000, 8000, 1e30f, 2e30f], value => sketch.Add(value));
        Assert.Equal(1000, Outliers.FindBulk(sketch)?.High);
    }

    [Fact]
    public void Rows_that_dominate_a_heavy_tail_are_named_but_not_clamped()
    {
        PreparedTable table = Prepare(WriteRows("t;y", 400, static row => $"{row + 0.5};{60_000 / (row + 1)}"), new("y") { Time = "t" });
        Assert.Null(table.Preprocessor.Target.High);
        Assert.True(Mentions(table.Notices, "--missing 60000,30000 --skip-bad-rows"));
    }

    [Fact]
    public void A_target_with_a_unit_is_a_regression_and_rare_units_are_missing()
    {
        string path = WriteRows("x;y", 200, static row =>
            $"{(row == 190 ? "999 km/kg" : $"{row},5 {(row < 99 ? "kmpl" : "KMPL")}")};{100 + (row % 50)}万");
        PreparedTable table = Prepare(path);

        Assert.False(table.Preprocessor.Target.IsClassification);
        Assert.Equal([(199.5, 1L), (149, 0)], table.Profile.Columns.Select(static column => (column.Max!.Value, column.Missing)));
        Assert.True(Mentions(table.Notices, "1 cell with other text counts as missing"));
        Assert.Equal(ColumnType.Category, TableProfile.Infer(Table.Open(path, Latest.Under(new(5)))).Columns[1].Type);
    }

    [Theory]
    [InlineData("#万", "2亿")]
    [InlineData("#", "on request")]
    public void A_regression_is_not_advised_to_make_its_target_a_category(string usual, string odd)
    {
        string path = WriteRows("x;y", 40, row => $"{row % 7};{(row == 9 ? odd : usual.Replace("#", $"{row}", StringComparison.Ordinal))}");
        string message = Assert.Throws<InvalidDataException>(
            () => new PreparedTable(Table.Open(path), new("y") { IsClassification = false, Rules = new(6) })).Message;

        Assert.Matches("line 11.*--skip-bad-rows", message);
        Assert.DoesNotContain("category", message, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    [Trait("Tier", "Full")]
    public void Integers_are_keys_only_if_their_order_says_nothing(bool hasClasses)
    {
        double[] effects = [.. Enumerable.Range(0, 200).Select(_ => DrawNormal())];
        string path = WriteRows("Kunde;Alter;Stunde;Zufall;Fläche;y", 4000, _ =>
        {
            int key = random.Next(100), age = random.Next(60), hour = random.Next(24), shop = random.Next(100);
            double y = effects[key] + (age / 20.0) + (hour == 8 ? 4 : 0) + effects[100 + shop] + (0.3 * DrawNormal());
            return $"{key};{age};{hour};{random.Next(100)};{50 + (shop * shop)};{(hasClasses ? Math.Sign(y - 1.5) : y)}";
        });
        PreparedTable table = Prepare(path);

        Assert.Equal("Kunde", Assert.Single(table.Preprocessor.Columns.OfType<CategoryEncoder>()).Name);
        Assert.True(Mentions(table.Notices, "Fläche:category"));
        Assert.Equal(2, table.Findings.Count(static notice => notice.Kind == NoticeCode.ColumnType));
        TableTask[] others =
            [new("y") { Rules = new(5) }, new("y") { Rules = new(6), ColumnTypes = ColumnTypes.ParseOverrides(["kunde:number"]) }];
        Assert.All(others, task => Assert.Empty(new PreparedTable(Table.Open(path), task).Preprocessor.Columns.OfType<CategoryEncoder>()));
    }

    [Fact]
    public void Copies_of_rows_make_no_key()
    {
        string[] rows = [.. Enumerable.Range(0, 500).Select(_ => $"{random.Next(400)};{DrawNormal()}")];
        Assert.False(Mentions(Prepare(WriteRows("x;y", 2000, row => $"{rows[row % 500]}")).Notices, "--column"));
    }

    [Fact]
    public void Outliers_do_not_hide_each_other_and_held_out_rows_set_no_limit()
    {
        double[] rents = [.. Enumerable.Range(0, 2000).Select(_ => Math.Round(3000 * Math.Exp(0.6 * DrawNormal())))];
        rents[100] = 8_000_000;
        rents[600] = 1_000_000;
        rents[1100] = 150_000;
        rents[1999] = 26_000;
        PreparedTable table = Prepare(WriteRows("t;y", 2000, row => $"{row + 0.5};{rents[row]}"), new("y") { Time = "t" });

        Assert.Equal((float)rents[..1600].Where(static rent => rent < 150_000).Max(), table.Preprocessor.Target.High);
        Assert.Matches("line 102;.*line 602;.*line 1102.*clamps.*8000000,1000000,150000", Assert.Single(table.Warnings));
    }

    [Theory]
    [InlineData(100, 1)]
    [InlineData(3000, 1)]
    [InlineData(3000, 2)]
    [Trait("Tier", "Full")]
    public void A_heavy_tail_rarely_has_outliers(int rows, double deviation)
    {
        int alarms = 0;
        for (int trial = 0; trial < 100; trial++)
        {
            var sketch = new NumberSketch();
            for (int row = 0; row < rows; row++) sketch.Add((float)Math.Exp(deviation * DrawNormal()));
            if (Outliers.FindBulk(sketch) != sketch.FindBulk(TargetStatistics.ExtremeGap)) alarms++;
        }

        Assert.InRange(alarms, 0, 1);
    }

    [Fact]
    public void Outliers_in_an_input_do_not_decide_a_linear_scale()
    {
        string path = WriteRows("x;y", 1000, row => $"{(row < 5 ? 40 * Math.Pow(5, row) : 5 + DrawNormal())};{DrawNormal()}");
        var table = PreparedTable.Prepare(new(new("y")) { IsLinear = true }, new(Table.Open(path)), ReadingGroup.Alone);
        Assert.InRange(Assert.IsType<NumberEncoder>(table.Preprocessor.Columns[0]).Spread, 1, 2);
    }

    [Theory]
    [InlineData("ham\tsee you\nspam\twin now\nham\tcall me\n", true)]
    [InlineData("label\ttext\nspam\twin now\nlabel\ttext\nham\tcall me\n", false)]
    public void A_header_that_may_be_a_labeled_text_gets_a_note(string text, bool isNoted) =>
        Assert.Equal(isNoted, Mentions(Table.Open(Write(text)).Notices, "--header false"));

    private static bool Mentions(IEnumerable<string> notices, string part) =>
        notices.Any(notice => notice.Contains(part, StringComparison.Ordinal));

    /// <summary>Prepares a table, and checks that three ranks decide the same.</summary>
    private static PreparedTable Prepare(string path, ColumnRoles? roles = null)
    {
        var plan = new TablePlan(roles ?? new("y")) { MaxSmallRows = 1000 };
        var alone = PreparedTable.Prepare(plan, new(Table.Open(path, Latest)), ReadingGroup.Alone);
        foreach (PreparedTable share in ThreadGroup.Run(3, group => PreparedTable.Prepare(plan, new(Table.Open(path, Latest)), group)))
        {
            Assert.Equal(alone.Preprocessor.ToJson().ToJsonString(), share.Preprocessor.ToJson().ToJsonString());
            Assert.Equal(alone.Findings, share.Findings);
        }

        return alone;
    }

    private string WriteRows(string header, int count, Func<int, FormattableString> row) =>
        Write(string.Join('\n', Enumerable.Range(0, count).Select(row).Select(FormattableString.Invariant).Prepend(header)));

    private double DrawNormal() => Math.Sqrt(-2 * Math.Log(1 - random.NextDouble())) * Math.Cos(2 * Math.PI * random.NextDouble());
}
