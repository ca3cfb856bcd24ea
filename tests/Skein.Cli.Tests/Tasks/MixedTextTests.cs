using System.Globalization;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Collectives;
using Skein.Jobs.Specification;
using Skein.Preprocessing.Inputs;
using Skein.TestKit;
using Skein.Workloads.Tables;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests;

/// <summary>Tickets with a message, a channel and two numbers. The message names one of two topics, and each test plants a label.</summary>
[Trait("Tier", "Full")]
public sealed class MixedTextTests : IDisposable
{
    private static readonly string[] Topics = ["caf\u00E9", "printer"];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-mixed-text-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("topic", "linear", "leading_ngram_text")]
    [InlineData("curve", "mlp", "embedded_ngram_text")]
    [InlineData("number", "mlp", "text")]
    [InlineData("topic", "mlp", "text", 4)]
    public async Task The_default_model_suits_the_planted_signal(string signal, string model, string type, int? rules = null)
    {
        using var stored = new StoredRules(rules);
        JsonElement result = await TrainAsync(signal, "--max-steps", "1");

        Assert.Equal((model, type), (result.GetProperty("model").GetString(), ReadTextType(Run)));
    }

    [Theory]
    [InlineData("topic plus number", "leading_ngram_text")]
    [InlineData("topic plus curve", "embedded_ngram_text")]
    [InlineData("topic times number", "leading_ngram_text", Traits = ["Duration", "Long"])]
    [Trait("Platform", "x64")]
    public async Task The_model_learns_both_parts_and_keeps_them_in_retraining_and_export(string signal, string type)
    {
        string next = Path.Combine(folder, "next"), exported = Path.Combine(folder, "model.onnx");
        JsonElement first = await TrainAsync(signal, "--epochs", "20");
        await NewTaskTests.JsonAsync("train", Write(signal, seed: 1), "--init-from", Run, "--max-steps", "1", "--run-dir", next);
        await NewTaskTests.JsonAsync("export", next, "--output", exported);

        // Either part alone explains at most 60% of the variance.
        Assert.InRange(first.GetProperty("test_metrics").GetProperty("r2").GetDouble(), 0.85, 1);
        Assert.Equal(type, ReadTextType(next));
        using var edge = Edge.EdgePredictor.Open(exported);
        Assert.Equal(Predict("w1 caf\u00E9 w2"), Predict("w1 cafe\u0301 w2"));
        Assert.InRange(Predict("w1 printer w2") - Predict("w1 cafe\u0301 w2"), 1, 3);

        double Predict(string message)
        {
            var row = new Dictionary<string, object?> { ["message"] = message, ["channel"] = "c0", ["a"] = 0.5, ["b"] = 0.5 };
            return edge.Predict(row).Value!.Value;
        }
    }

    [Fact]
    public async Task A_channel_reroutes_topics_also_after_a_retraining_adds_a_class_and_a_channel()
    {
        string next = Path.Combine(folder, "next"), later = Write("route", seed: 1);
        File.AppendAllLines(later, Enumerable.Range(0, 20).Select(static row => $"w{row} invoice w1,c9,0.{row},0,billing"));
        await TrainAsync("route");
        JsonElement result = await NewTaskTests.JsonAsync("train", later, "--init-from", Run, "--max-steps", "1", "--run-dir", next);

        // A model without products misses the third of the rows that one channel sends to the other team.
        Assert.InRange(result.GetProperty("test_accuracy").GetDouble(), 0.9, 1);
    }

    [Theory]
    [InlineData("route")]
    [InlineData("curve")]
    [InlineData("number")]
    [InlineData("skewed")]
    public async Task The_job_file_the_plan_and_a_resume_keep_the_chosen_model(string signal)
    {
        var job = new JobSpec { Workload = Write(signal, seed: 0), Target = "label", Columns = ["message:text"], MaxSteps = 4 };
        TrainSummary first = await NewTaskTests.TrainAsync(job with { RunDirectory = Run, CheckpointEvery = 2 });
        JobSpec recorded = JobSpec.Load(Path.Combine(Run, "job.json"));
        string checkpoint = Directory.GetDirectories(Path.Combine(Run, "checkpoints")).Min()!;

        TrainSummary again = await NewTaskTests.TrainAsync(recorded with { RunDirectory = $"{Run}-again" });
        TrainSummary resumed = await NewTaskTests.TrainAsync(job with { ResumeFrom = checkpoint, RunDirectory = $"{Run}-resumed" });
        JsonElement planned = await NewTaskTests.JsonAsync([.. ResolvedJobTests.Plan(job), "--run-dir", $"{Run}-planned"]);

        Assert.Equal(first.ParameterChecksum, again.ParameterChecksum);
        Assert.Equal((2, first.ParameterChecksum), (resumed.ResumedFromStep, resumed.ParameterChecksum));
        Assert.Equal(first.ParameterChecksum, planned.GetProperty("parameter_checksum").GetString());
        Assert.Equal(recorded.Resolved, JobSpec.Load(Path.Combine(again.RunDirectory, "job.json")).Resolved);
    }

    [Theory]
    [InlineData(null, true)]
    [InlineData(null, false)]
    [InlineData("mlp", false)]
    public async Task A_job_file_without_resolved_values_reads_text_as_its_run_did(string? model, bool hasFinished)
    {
        var job = new JobSpec { Workload = Write("curve", seed: 0), Target = "label", Columns = ["message:text"], Model = model };
        job = job with { DataRules = 5, MaxSteps = 2, CheckpointEvery = 1, RunDirectory = Run };
        TrainSummary first = await NewTaskTests.TrainAsync(job);
        string file = Path.Combine(Run, "job.json");
        (JobFile.Load(file) with { Resolved = null }).Save(file);
        if (!hasFinished) File.Delete(Path.Combine(Run, "summary.json"));

        TrainSummary again = await NewTaskTests.TrainAsync(JobFile.Load(file) with { RunDirectory = $"{Run}-again" });

        Assert.Equal(first.ParameterChecksum, again.ParameterChecksum);
    }

    [Fact]
    public async Task The_job_file_keeps_its_model_on_data_that_would_choose_another()
    {
        string next = Path.Combine(folder, "next");
        await TrainAsync("curve", "--max-steps", "1");

        await NewTaskTests.JsonAsync("train", Write("topic", seed: 1), "--config", Path.Combine(Run, "job.json"), "--run-dir", next);

        Assert.Equal("embedded_ngram_text", ReadTextType(next));
    }

    [Fact]
    public async Task A_skewed_amount_gets_the_linear_model()
    {
        JsonElement result = await TrainAsync("skewed");

        Assert.Equal("linear", result.GetProperty("model").GetString());
        Assert.InRange(result.GetProperty("test_metrics").GetProperty("r2").GetDouble(), 0.9, 1);
    }

    [Fact]
    public void Rows_without_weight_have_no_part_in_the_choice()
    {
        IEnumerable<string> counted = File.ReadLines(Write("topic", seed: 0)).Skip(1).Take(100).Select(static row => $"{row},1");
        IEnumerable<string> others = File.ReadLines(Write("curve", seed: 1)).Skip(1)
            .Select(static row => $"{row.Replace(",yes", ",team0").Replace(",no", ",team1")},0");
        string data = TaskSamples.Lines(folder, "weighted.csv", ["message,channel,a,b,label,weight", .. counted, .. others]);

        string columns = Describe(new() { Data = data, Target = "label", Column = ["message:text"], WeightColumn = "weight" });

        Assert.Contains("leading_ngram_text", columns, StringComparison.Ordinal);
    }

    [Fact]
    public void A_placeholder_in_most_rows_does_not_make_a_linear_effect_look_curved()
    {
        string[] rows = File.ReadAllLines(Write("number", seed: 0));
        for (int row = 20; row < rows.Length; row++) rows[row] = $"no comment{rows[row][rows[row].IndexOf(',')..]}";
        string data = TaskSamples.Lines(folder, "placeholders.csv", rows);

        string columns = Describe(new() { Data = data, Target = "label", Column = ["message:text"] });

        Assert.DoesNotContain("embedded_ngram_text", columns, StringComparison.Ordinal);
    }

    [Fact]
    public void Three_ranks_make_the_choice_of_one()
    {
        var job = new TaskOptions { Data = Write("topic plus curve", seed: 0), Target = "label", Column = ["message:text"] };
        string alone = Describe(job);

        Ranks.Run(3, TransportKind.Tcp, group => Assert.Equal(alone, Describe(job with { Group = SharedReading.Of(group) })));

        Assert.Contains("embedded_ngram_text", alone, StringComparison.Ordinal);
    }

    [Fact]
    public async Task Many_classes_keep_the_linear_model()
    {
        IEnumerable<string> rows = Enumerable.Range(0, 505).Select(static row => $"about the thing{row % 101} w{row},class{row % 101}");
        string data = TaskSamples.Lines(folder, "many.csv", rows.Prepend("message,label"));

        JsonElement result = await NewTaskTests.JsonAsync("train", data, "--target", "label", "--max-steps", "1");

        Assert.Equal("linear", result.GetProperty("model").GetString());
    }

    [Theory]
    [InlineData("U\u0308ber it\u2019s", "\u00DCber it's")]
    [InlineData("Vie\u0323\u0302t \u0438\u0306", "Vi\u1EC7t \u0439")]
    [InlineData("\u0301q\u0301", "\u0301q\u0301")]
    public void Accents_are_composed_and_apostrophes_straightened(string text, string expected) =>
        Assert.Equal(expected, TextNormalizer.Normalize(text));

    private static string Describe(TaskOptions options)
    {
        using TaskData data = new TableNetworkTask().Prepare(options);
        return data.Describe(TableModels.Mlp).Preprocessing!["columns"]!.ToJsonString();
    }

    private static string ReadTextType(string run)
    {
        JsonNode model = JsonNode.Parse(File.ReadAllText(Path.Combine(run, "model", "model.json")))!;
        return (string)model["preprocessing"]!["columns"]!.AsArray().Single(static one => (string?)one!["name"] == "message")!["type"]!;
    }

    private static object ComputeLabel(string signal, int topic, int channel, double a, double b) => signal switch
    {
        "topic" => $"team{topic}",
        "route" => $"team{(channel == 2 ? 1 - topic : topic)}",
        "number" => a + b,
        "topic plus number" => (2 * topic) + (2 * a),
        "topic plus curve" => (2 * topic) + (3 * a * b),
        "curve" => a * b > 0 ? "yes" : "no",
        "topic times number" => ((2 * topic) - 1) * (0.6 + a),
        _ => Math.Exp(topic + a + b),
    };

    private string Write(string signal, int seed)
    {
        var random = new Random(seed);
        return TaskSamples.Lines(folder, $"{seed}.csv", ["message,channel,a,b,label", .. Enumerable.Range(0, 500).Select(_ => DrawRow())]);

        string DrawRow()
        {
            int topic = random.Next(2);
            double a = (2 * random.NextDouble()) - 1, b = (2 * random.NextDouble()) - 1;
            string message = $"w{random.Next(30 + seed)} {Topics[topic]} w{random.Next(30)} w{random.Next(30)}";
            int channel = random.Next(3);
            object label = ComputeLabel(signal, topic, channel, a, b);
            return string.Create(CultureInfo.InvariantCulture, $"{message},c{channel},{a},{b},{label}");
        }
    }

    private Task<JsonElement> TrainAsync(string signal, params string[] options) => NewTaskTests.JsonAsync(
        ["train", Write(signal, seed: 0), "--target", "label", "--column", "message:text", "--run-dir", Run, .. options]);
}
