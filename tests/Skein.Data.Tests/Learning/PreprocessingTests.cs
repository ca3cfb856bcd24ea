using System.Text.Json.Nodes;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Data.Tests;

public sealed class PreprocessingTests : TableTest
{
    private const string Header = "id,size,color,day,note,flag,y";

    [Fact]
    public void Stored_encoders_give_the_documented_features()
    {
        var preprocessor = new TablePreprocessor(
            [
                new TextEncoder { Name = "note", Length = 4, Vocabulary = ["café", "!"] },
                new CategoryEncoder { Name = "color", Values = ["red", ""] },
                new NumberEncoder { Name = "size", Center = 10, Spread = 2, FlagsMissing = true },
                new BooleanEncoder { Name = "flag" },
                new DateTimeEncoder { Name = "time", Start = 0, End = 86_400, Periods = [86_400] },
                new VectorEncoder { Name = "point", Centers = [0], Spreads = [1] },
                new SequenceEncoder { Name = "dna", Length = 2, Vocabulary = ["A", "C"] },
            ],
            new Target("y"));

        float[] features = TablePreprocessor.FromJson(JsonNode.Parse(preprocessor.ToJson().ToJsonString())!.AsObject()).Encode(
        [
            Column.FromTexts("note", ["CAFÉ, now!", null, "a b c d e"]),
            Column.FromTexts("color", ["red", null, "blue"]),
            Column.FromNumbers("size", [18, double.NaN, double.PositiveInfinity]),
            Column.FromBooleans("flag", [true, null, false]),
            Column.FromDateTimes("time", [DateTimeOffset.UnixEpoch.AddHours(6), null, DateTimeOffset.UnixEpoch.AddDays(9)]),
            Column.FromVectors("point", [[-4], null, [double.NaN]]),
            Column.FromTexts("dna", ["cat", null, "N"]),
        ]);

        double[] expected =
        [
            2.4, 0, 1, -0.5, 1, 0, -2.4, 1, 2, 1, 1, 3, 3, 2,
            0, 1, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0,
            3, 0, -1, 1, 0, 1, 0, 0, 1, 1, 1, 1, 1, 0,
        ];
        Assert.Equal(expected, features.Select(static value => Math.Round(value, 5) + 0));
    }

    [Fact]
    public void Preprocessing_and_split_do_not_depend_on_files_or_column_order()
    {
        string[] rows = Rows(300);
        string parts = Directory.CreateDirectory(Path.Combine(Folder, "parts")).FullName;
        File.WriteAllLines(
            Path.Combine(parts, "a.csv"), rows[..7].Prepend(Header).Select(static row => string.Join(';', row.Split(',').Reverse())));
        File.WriteAllLines(Path.Combine(parts, "b.csv"), [Header, .. rows[7..]]);

        PreparedTable whole = Prepare([Header, .. rows]), split = new(Table.Open(parts), new TableTask("y"));

        Assert.Equal(whole.Preprocessor.ToJson().ToJsonString(), split.Preprocessor.ToJson().ToJsonString());
        Assert.Equal(
            whole.Read().SelectMany(static batch => batch.Rows.Features), split.Read().SelectMany(static batch => batch.Rows.Features));
        Assert.Equal(whole.Read().SelectMany(static batch => batch.IsHeldOut), split.Read().SelectMany(static batch => batch.IsHeldOut));
        Assert.Equal(["color", "day", "flag", "note", "size"], whole.Preprocessor.Columns.Select(static column => column.Name));
        Assert.Contains("'id'", Assert.Single(whole.Notices));
        Assert.Empty(whole.Warnings);
    }

    [Fact]
    public void Validation_rows_do_not_influence_the_preprocessing()
    {
        string[] rows = Rows(300);
        PreparedTable before = Prepare([Header, .. rows]);
        bool[] isHeldOut = [.. before.Read().SelectMany(static batch => batch.IsHeldOut)];

        PreparedTable after = Prepare(
            [Header, .. rows.Select((row, at) => isHeldOut[at] ? $"{at},1e6,pink,2030-01-01,w{at} is new,,{row.Split(',')[^1]}" : row)]);

        // The notation of the file is the same for all of its rows, and is not fitted.
        JsonObject expected = before.Preprocessor.ToJson(), actual = after.Preprocessor.ToJson();
        Assert.True(expected.Remove("reading") && actual.Remove("reading"));
        Assert.Equal(expected.ToJsonString(), actual.ToJsonString());
    }

    [Theory]
    [InlineData("open", "closed")]
    [InlineData("", "2024-01-01")]
    [InlineData("1.5", "99.5")]
    [Trait("Tier", "Full")]
    public void A_column_that_gives_away_the_target_gets_a_warning(string ifNo, string ifYes)
    {
        PreparedTable table = Prepare(
            [$"status,{Header}", .. Rows(300).Select(row => $"{(row[^1] == 's' ? ifYes : ifNo)},{row}")]);

        Assert.Contains("'status'", Assert.Single(table.Warnings));
    }

    [Theory]
    [InlineData("10 9 10.0 9 10 2 2 9 2", "2|9|10", 1)]
    [InlineData("Yes no yes no Yes no", "no|Yes", 1)]
    [InlineData("fraud ok ok ok fraud ok", "fraud|ok", 0)]
    [InlineData("F N T F N T", "F|N|T", 1)]
    [InlineData("007 7 007 7 7 007", "007|7", 1)]
    [InlineData("1.5 2.5 3.5 4 5 6", "", 1)]
    public void Labels_keep_their_spelling(string values, string labels, int positive)
    {
        Target target = Prepare(["x,y", .. values.Split(' ').Select(static (value, row) => $"{row}.5,{value}")]).Preprocessor.Target;

        Assert.Equal((labels, positive), (string.Join('|', target.Labels), target.PositiveClass));
    }

    [Theory]
    [InlineData("x,y|1,a|2,|3,b|4,a", "line 3")]
    [InlineData("x,y|1,a|2,a|3,a", "constant")]
    [InlineData("x,y|1,a|2,b|3,c", "3 different")]
    [InlineData("x,y|1,a|1,b|1,a|1,b", "no column")]
    [InlineData("x,z|1,a|2,b", "'y'")]
    [InlineData("x,y", "no row")]
    public void Unusable_tables_are_refused(string lines, string expected) =>
        Assert.Contains(expected, Assert.Throws<InvalidDataException>(() => Prepare(lines.Split('|'))).Message);

    [Fact]
    public void Bad_rows_are_skipped_in_every_pass_on_request()
    {
        string[] rows = Rows(100);
        PreparedTable clean = Prepare([Header, .. rows]);

        PreparedTable skipping = Prepare(
            [Header, "500,oops,red,2024-01-01,a b c,true,no", .. rows[..50], "501,1,red,2024-01-01,a b c,true,", "short", .. rows[50..]],
            new TableOptions { SkipBadRows = true });

        Assert.Equal(
            clean.Read().SelectMany(static batch => batch.Rows.Features), skipping.Read().SelectMany(static batch => batch.Rows.Features));
    }

    [Theory]
    [InlineData(100, true)]
    [InlineData(3, false)]
    public void Long_episodes_of_one_class_are_recognized_in_any_row_order(int episodeRows, bool expected)
    {
        string[] rows =
        [
            .. Enumerable.Range(0, 1000).Select(row => $"{DateTime.UnixEpoch.AddHours(row):s},{row % 7},{row / episodeRows % 2}"),
        ];
        new Random(1).Shuffle(rows);

        var stored = TablePreprocessor.FromJson(Prepare(["time,x,y", .. rows]).Preprocessor.ToJson());

        Assert.Equal(expected, stored.Columns.OfType<DateTimeEncoder>().Single().HasEpisodes);
    }

    [Fact]
    public void Every_pass_reports_its_rows()
    {
        List<long> reported = [];

        Prepare([Header, .. Rows(100)], new TableOptions { Progress = reported.Add });

        Assert.InRange(reported.Count(static rows => rows == 100), 3, 5);
    }

    private static string[] Rows(int count)
    {
        var random = new Random(3);
        string[] colors = ["red", "green", "blue", ""];
        return
        [
            .. Enumerable.Range(0, count).Select(row => string.Join(
                ',', row, random.Next(1000) / 10.0, colors[random.Next(4)], $"2024-0{random.Next(1, 10)}-1{random.Next(10)}",
                $"w{random.Next(30)} and w{random.Next(30)} too", random.Next(2) == 0, random.Next(3) == 0 ? "yes" : "no")),
        ];
    }

    private PreparedTable Prepare(string[] lines, TableOptions? options = null)
    {
        string path = Path.Combine(Folder, $"{Guid.NewGuid()}.csv");
        File.WriteAllLines(path, lines);
        return new PreparedTable(Table.Open(path, options), new TableTask("y"));
    }
}
