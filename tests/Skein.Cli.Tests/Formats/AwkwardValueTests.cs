using System.Text.Json;
using Apache.Arrow;
using Apache.Arrow.Types;
using Skein.Data.Schemas;
using Skein.Edge;
using Skein.Export;
using Skein.TestKit;
using ColumnType = Skein.Data.ColumnType;

namespace Skein.Cli.Tests.Formats;

/// <summary>Long keys, missing words and infinities in the tasks and roles that <see cref="EveryFormatTests"/> lacks.</summary>
[Trait("Tier", "Full")]
public sealed class AwkwardValueTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-values-").FullName;

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    private string Run => Path.Join(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Decimal_keys_and_the_region_NA_name_their_series()
    {
        string[] sims = ["89445000000000000001", "89445000000000000002"];
        int[] rows = [.. Enumerable.Range(0, 80)];
        string cards = WriteParquet(
            ("key", new Decimal128Array.Builder(new Decimal128Type(38, 0)).AppendRange(rows.Select(row => sims[row % 2])).Build()),
            ("day", new Int32Array.Builder().AppendRange(rows.Select(static row => row / 2)).Build()),
            ("used", new Int32Array.Builder().AppendRange(rows.Select(Used)).Build()));
        await InProcess.SucceedsAsync(
            "train", cards, "--task", "forecast", "--target", "used", "--time-column", "day", "--group-column", "key", "--horizon", "1",
            "--trees", "2", "--run-dir", Run);
        string regions =
            Write("regions.csv", "key,day,used", rows.Select(static row => $"{(row % 2 == 0 ? "NA" : "EU")},{row / 2},{Used(row)}"));

        using var model = TableModel.Load(Run);
        List<string> notes = [];
        IReadOnlyList<Outlook> ofCards = model.PredictMany<Outlook>(cards);
        IReadOnlyList<Outlook> ofRegions = model.PredictMany<Outlook>(regions, new() { Notice = notes.Add });
        Outlook[] all = [.. ofCards, .. ofRegions];
        Assert.Equal([.. sims, "NA", "EU"], all.Select(static row => row.Key));
        Assert.Equal([10, 100, 10, 100], all.Select(static row => row.Prediction), static (a, b) => Math.Abs(a - b) < 4);
        MessageAssert.Names("'key'…'NA'…Table.Missing = [\"NA\"]", string.Join('\n', notes));

        Assert.Equal(sims, (await PredictAsync(cards)).Select(static row => row.GetProperty("key").GetRawText()));
        string stores = Write("stores.csv", "key,day,used", rows.Select(static row => $"{(row % 2 == 0 ? "NA" : "7")},{row / 2},1"));
        Assert.Equal(["NA", "7"], (await PredictAsync(stores)).Select(static row => row.GetProperty("key").GetString()));

        static int Used(int row) => (row % 2 == 0 ? 9 : 99) + (row * row % 3);
    }

    [Fact]
    public async Task A_recommender_knows_its_items_with_padding()
    {
        string data = Write("log.csv", "user,item", Enumerable.Range(0, 120).Select(static at => $"{at / 2},I{at % 4}"));
        JobSpec job = new() { Task = "recommend", UserColumn = "user", ItemColumn = "item", Factors = 2, RunDirectory = Run };
        using TableModel model = await new JobRunner().TrainAsync(data, job, Token);
        await ModelExporter.ExportAsync(Run, Path.Join(folder, "model.onnx"));
        using var served = EdgeRecommender.Open(Path.Join(folder, "model.onnx"));

        Assert.Equal("I3", model.Predict<Offer>(new { User = 1, Item = "I2    " }, new() { Top = 1 }).Item);
        Assert.Equal("I3", served.Recommend(["I2    "], top: 1)[0].Item);
    }

    [Fact]
    [Trait("Platform", "x64")]
    public async Task A_padded_catalog_knows_trimmed_items_and_counts_each_once()
    {
        string[] items = ["I0  ", "I1  ", "I2  ", "I3  ", "I0", "I5"];
        IEnumerable<string> rows = Enumerable.Range(0, 120).Select(at => JsonSerializer.Serialize(new { u = at / 2, i = items[at % 6] }));
        string data = Write("log.jsonl", null, rows);
        JobSpec job = new() { Task = "recommend", UserColumn = "u", ItemColumn = "i", Factors = 3, RunDirectory = Run };
        using TableModel model = await new JobRunner().TrainAsync(data, job, Token);
        await ModelExporter.ExportAsync(Run, Path.Join(folder, "model.onnx"));
        using var served = EdgeRecommender.Open(Path.Join(folder, "model.onnx"));

        foreach ((string item, string partner) in new[] { ("I2", "I3  "), ("I2  ", "I3  "), ("I0  ", "I1  "), ("I0", "I5") })
        {
            Recommendation best = served.Recommend([item], top: 1)[0];
            Assert.Equal(partner, best.Item);
            Assert.Equal(model.Predict<Rating>(new { U = 1, I = item }, new() { Top = 1 }).Score, best.Score, 1e-4);
        }
    }

    [Fact]
    public async Task Recommendations_have_the_types_of_their_users_and_items()
    {
        string data = Write("log.csv", "user,item", Enumerable.Range(0, 120).Select(static at => $"{at / 2},{at % 4}"));
        JobSpec job = new() { Task = "recommend", UserColumn = "user", ItemColumn = "item", Factors = 2, RunDirectory = Run };
        using TableModel model = await new JobRunner().TrainAsync(data, job, Token);

        JsonElement best = (await PredictAsync(Write("history.csv", "user,item", ["900000000000000001,2"])))[0];
        Assert.Equal(900_000_000_000_000_001, best.GetProperty("user").GetInt64());
        Assert.Equal(3, best.GetProperty("item").GetInt32());
    }

    [Fact]
    public async Task A_site_reads_the_category_and_label_NA_of_its_schema()
    {
        string[] regions = ["NA", "EU", "APAC"], labels = ["N/A", "high", "low"];
        string data = Write("t.csv", "region,x,y", Enumerable.Range(0, 90).Select(row => $"{regions[row % 3]},{row}.5,{labels[row % 3]}"));
        var schema = new DataSchema
        {
            Target = new("y", ColumnType.Category) { Values = labels },
            Columns = [new("region", ColumnType.Category) { Values = regions }],
        };
        schema.Save(Path.Join(folder, "schema.json"));

        await InProcess.SucceedsAsync(
            "federated", "simulate", data, "--schema", Path.Join(folder, "schema.json"), "--clients", "2", "--rounds", "3",
            "--model", "linear", "--learning-rate", "1", "--run-dir", Run);
        JsonElement[] predicted = await PredictAsync(data);
        Assert.Equal(labels, predicted.Take(3).Select(static row => row.GetProperty("prediction").GetString()));
    }

    [Theory]
    [InlineData(4, "N/A", false)]
    [InlineData(5, "N/A", false)]
    [InlineData(5, "good", true)]
    public async Task A_word_in_a_text_is_missing_only_if_training_is_known_to_lack_it(int rules, string answer, bool isMissing)
    {
        string?[] notes = [answer, null, "n a late box", "fine item"];
        IEnumerable<string> rows = Enumerable.Range(0, 60).Select(at => JsonSerializer.Serialize(new { t = notes[at % 4], y = at }));
        string data = Write("t.jsonl", null, rows);
        var job = new JobSpec { Workload = data, Target = "y", Columns = ["t:text"], Model = "linear", MaxSteps = 5, RunDirectory = Run };
        await NewTaskTests.TrainAsync(job with { DataRules = rules });

        JsonElement[] predicted = await PredictAsync(Write("new.jsonl", null, ["""{"t":"N/A"}""", """{"t":null}"""]));
        Assert.Equal(isMissing, predicted[0].GetRawText() == predicted[1].GetRawText());
    }

    [Fact]
    public async Task A_copied_time_becomes_a_TimeOnly()
    {
        string data = Write("t.csv", "start,y", Enumerable.Range(10, 40).Select(static at => $"14:35:{at},{at}.5"));
        JobSpec job = new() { Target = "y", Model = "linear", MaxSteps = 1, RunDirectory = Run };
        using TableModel model = await new JobRunner().TrainAsync(data, job, Token);
        Assert.Equal(new TimeOnly(14, 35, 10), model.PredictMany<Shift>(data, new() { CopyColumns = ["start"] })[0].Start);
    }

    [Fact]
    public async Task A_known_label_and_category_are_read_from_CSV_in_every_command()
    {
        string[] regions = ["NA", "EU", "APAC"], labels = ["N/A", "high", "low"];
        int[] rows = [.. Enumerable.Range(0, 90)];
        string typed =
            Write("t.jsonl", null, rows.Select(row => JsonSerializer.Serialize(new { region = regions[row % 3], y = labels[row % 3] })));
        string text = Write("t.csv", "region,y", rows.Select(row => $"{regions[row % 3]},{labels[row % 3]}"));
        string[] trees = ["--target", "y", "--model", "trees", "--trees", "20"];

        JsonElement trained = await NewTaskTests.JsonAsync(["train", typed, .. trees, "--test-data", text, "--run-dir", Run]);
        JsonElement evaluated = await NewTaskTests.JsonAsync("evaluate", Run, text);
        string[] explained = await InProcess.SucceedsAsync("explain", Run, text);
        string[] retrained = await InProcess.SucceedsAsync(["train", text, .. trees, "--init-from", Run, "--run-dir", $"{Run}-2"]);

        Assert.Equal(1, trained.GetProperty("test_metrics").GetProperty("accuracy").GetDouble());
        Assert.Equal(1, evaluated.GetProperty("metrics").GetProperty("accuracy").GetDouble());
        MessageAssert.Names("'region'…'NA'…--missing NA", string.Join('\n', explained));
        Assert.DoesNotContain(retrained, static line => line.Contains("added 1 value", StringComparison.Ordinal));
    }

    [Fact]
    [Trait("Platform", "x64")]
    public async Task An_infinite_cell_counts_as_missing_in_a_linear_regression()
    {
        IEnumerable<string> rows =
            Enumerable.Range(0, 300).Select(static row => $"{(row % 100 == 7 ? "inf" : row % 31)},{10 * (row % 31)}.5");
        JobSpec job = new() { Target = "y", Model = "linear", RunDirectory = Run };
        using TableModel model = await new JobRunner().TrainAsync(Write("t.csv", "x,y", rows), job, Token);
        await ModelExporter.ExportAsync(Run, Path.Join(folder, "model.onnx"));
        using var served = EdgePredictor.Open<Ratio>(Path.Join(folder, "model.onnx"));
        Ratio[] ratios = [new(0), new(30), new(null), new(double.PositiveInfinity), new(double.NegativeInfinity), new(1e300)];

        IReadOnlyList<double> predicted = model.PredictMany<double>(ratios);
        Assert.Equal([0.5, 300.5], predicted.Take(2), static (a, b) => Math.Abs(a - b) < 3);
        Assert.All(predicted.Skip(3), value => Assert.Equal(predicted[2], value));
        Assert.Equal(predicted, ratios.Select(served.Predict<double>), static (a, b) => Math.Abs(a - b) < 1e-3);
    }

    [Theory]
    [InlineData(200)]
    [InlineData(36)]
    public async Task Trees_split_four_categories_in_a_small_table(int rows)
    {
        string data =
            Write("t.csv", "shop,y", Enumerable.Range(0, rows).Select(static row => $"{"abcd"[row % 4]},{10 * (row % 4)}.{row:D3}"));
        JsonElement run = await NewTaskTests.JsonAsync("train", data, "--target", "y", "--model", "trees", "--run-dir", Run);
        Assert.InRange(run.GetProperty("test_metrics").GetProperty("r2").GetDouble(), 0.95, 1);
    }

    private async Task<JsonElement[]> PredictAsync(string data)
    {
        string output = Path.Join(folder, "out.jsonl");
        await InProcess.SucceedsAsync("predict", Run, data, "--output", output);
        return [.. File.ReadLines(output).Select(static line => JsonElement.Parse(line))];
    }

    private string Write(string name, string? header, IEnumerable<string> rows) =>
        TaskSamples.Lines(folder, name, header is null ? rows : rows.Prepend(header));

    private string WriteParquet(params (string Name, IArrowArray Values)[] columns)
    {
        string path = Path.Join(folder, "t.parquet");
        var schema = new Schema(columns.Select(static column => new Field(column.Name, column.Values.Data.DataType, nullable: true)), null);
        using var batch = new RecordBatch(schema, columns.Select(static column => column.Values), columns[0].Values.Length);
        using var writer = new ParquetSharp.Arrow.FileWriter(path, schema);
        writer.WriteRecordBatch(batch);
        writer.Close();
        return path;
    }

    private sealed record Outlook(string Key, double Prediction);

    private sealed record Offer(string Item);

    private sealed record Rating(double Score);

    private sealed record Shift(TimeOnly Start, double Prediction);

    private sealed record Ratio(double? X);
}
