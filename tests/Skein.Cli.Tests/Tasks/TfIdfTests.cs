using System.Text.Json;
using System.Text.Json.Nodes;

namespace Skein.Cli.Tests;

/// <summary>Tickets whose team shows only in their last word, after more filler than a network reads.</summary>
[Trait("Tier", "Full")]
public sealed class TfIdfTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-tfidf-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Platform", "x64")]
    public async Task The_default_model_and_its_export_know_a_new_form_of_the_last_word()
    {
        JsonElement result = await TrainAsync();
        string exported = Path.Combine(folder, "teams.onnx");
        await NewTaskTests.JsonAsync("export", Run, "--output", exported);

        Assert.Equal("linear", result.GetProperty("model").GetString());
        Assert.Equal(1, await MeasureAsync(Run, "invoices", "passwords"));
        Assert.Equal(1, await MeasureAsync(exported, "invoices", "passwords"));
        using var edge = Edge.EdgePredictor.Open(exported);
        Assert.Equal("team0", edge.Predict(new Dictionary<string, object?> { ["text"] = "my invoices" }).Label);
        Assert.Equal("team1", edge.Predict(new Dictionary<string, object?> { ["text"] = "my passwords" }).Label);
    }

    [Fact]
    public async Task The_idf_counts_training_texts_rather_than_occurrences()
    {
        await TrainAsync("--max-steps", "1");

        JsonNode column = JsonNode.Parse(File.ReadAllText(Path.Combine(Run, "model", "model.json")))!["preprocessing"]!["columns"]![0]!;
        var idf = column["ngrams"].Deserialize<string[]>()!.Zip(column["idf"].Deserialize<double[]>()!).ToDictionary();
        Assert.Equal(1, idf["w0"]);
        Assert.Equal(1 + Math.Log(97 / 49.0), idf["invoice"], 0.005);
        Assert.Equal(0.7 * (1 + Math.Log(97 / 49.0)), idf["#voic"], 0.005);
    }

    [Fact]
    [Trait("Platform", "x64")]
    public async Task Retraining_learns_the_ngrams_of_a_new_class()
    {
        await TrainAsync();
        string next = Path.Combine(folder, "next");

        await NewTaskTests.JsonAsync("train", Write("june.csv", 2, "invoice", "password", "crash"), "--init-from", Run, "--run-dir", next);

        Assert.Equal(1, await MeasureAsync(next, "invoice", "password", "crash"));
        string exported = Path.Combine(folder, "teams.onnx");
        await NewTaskTests.JsonAsync("export", next, "--output", exported);
        using var edge = Edge.EdgePredictor.Open(exported);
        Assert.Equal("team2", edge.Predict(new Dictionary<string, object?> { ["text"] = "w0 w1 crash" }).Label);
    }

    [Theory]
    [InlineData("--seed", "0", 3)]
    [InlineData("--sparsity", "0.5")]
    public async Task Earlier_rules_and_options_of_layers_keep_the_network(string option, string value, int? rules = null)
    {
        using var stored = new StoredRules(rules);
        JsonElement result = await TrainAsync(option, value, "--epochs", "2");

        Assert.Equal("mlp", result.GetProperty("model").GetString());
    }

    [Fact]
    public async Task A_constant_column_does_not_change_the_default()
    {
        IEnumerable<string> rows = File.ReadAllLines(Write("may.csv", 0, "invoice", "password")).Skip(1).Select(static row => $"web,{row}");
        string data = TaskSamples.Lines(folder, "web.csv", rows.Prepend("source,text,team"));

        JsonElement result = await NewTaskTests.JsonAsync("train", data, "--target", "team", "--max-steps", "1");

        Assert.Equal("linear", result.GetProperty("model").GetString());
    }

    [Fact]
    public async Task A_first_row_that_was_taken_for_a_header_is_refused_with_the_option()
    {
        string data = TaskSamples.Lines(folder, "bare.csv", File.ReadAllLines(Write("may.csv", 0, "invoice", "password")).Skip(1));

        (int code, _, string[] errors) = await InProcess.RunAsync(["train", data, "--target", "column_2"]);

        Assert.Equal(2, code);
        Assert.Contains("--header false", string.Concat(errors), StringComparison.Ordinal);
    }

    private string Write(string name, int seed, params string[] topics)
    {
        var random = new Random(seed);
        IEnumerable<string> rows =
            from row in Enumerable.Range(0, 120)
            let team = row % topics.Length
            select $"{string.Join(' ', random.GetItems(["w0", "w1", "w2", "w3", "w4"], 270))} {topics[team]},team{team}";
        return TaskSamples.Lines(folder, name, rows.Prepend("text,team"));
    }

    private Task<JsonElement> TrainAsync(params string[] options) =>
        NewTaskTests.JsonAsync(["train", Write("may.csv", 0, "invoice", "password"), "--target", "team", "--run-dir", Run, .. options]);

    private async Task<double> MeasureAsync(string model, params string[] topics)
    {
        JsonElement result = await NewTaskTests.JsonAsync("evaluate", model, Write("july.csv", 1, topics));
        return result.GetProperty("metrics").GetProperty("accuracy").GetDouble();
    }
}
