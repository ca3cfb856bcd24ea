using Skein.Data.Prediction;
using Skein.TestKit;
using SkiaSharp;

namespace Skein.Cli.Tests;

/// <summary>The checks that every task must pass, unless its sample says why one does not apply.</summary>
internal enum TaskCheck { WorkersAgree, KilledRunResumes, ConfigRepeats, FolderStandsAlone, ExportPredictsAlike, Retrains }

/// <summary>A small job of one task.</summary>
/// <param name="Write">Writes the data into a folder, and returns its path.</param>
/// <param name="Job">The job, without its data.</param>
internal sealed record TaskSample(Func<string, string> Write, JobSpec Job)
{
    public Dictionary<TaskCheck, string> Exemptions { get; init; } = [];

    /// <summary>The number of steps of a short run. The job must have at least so many.</summary>
    public int Steps { get; init; } = 4;

    /// <summary>Cheaper values for defaults that have no option, for a run whose quality does not matter.</summary>
    public string? ShortRecipe { get; init; }

    /// <summary>What a network needs to find the signal in the data.</summary>
    public (int? Epochs, double? Rate) Training { get; init; }

    /// <summary>Returns the errors of a run's model and of its baseline. Default: by its first metric.</summary>
    public Func<TrainSummary, (double Model, double Baseline)> Errors { get; init; } = static run => run.TestMetrics!.First() switch
    {
        ("mae", var error) => (error, run.BaselineMetrics!["mae"]),
        var (name, share) => (1 - share, 1 - run.BaselineMetrics![name]),
    };
}

/// <summary>The sample of each registered task, by the name of its class.</summary>
internal static class TaskSamples
{
    public static Dictionary<string, TaskSample> All { get; } = new()
    {
        ["TableNetworkTask"] = new(Table, new() { Target = "label", BatchSize = 12 }) { Training = (6, null) },
        ["TreeTask"] = new(Table, new() { Target = "label", Model = "trees" }),
        ["AutoTask"] = new(NoisyTable, new() { Target = "label", Model = "auto" })
        {
            // With these, every member still gets a weight, and so is saved and exported.
            ShortRecipe = "trees-rounds=8,deep-trees-rounds=8,mlp-epochs=8,mlp-warmup-steps=0,mlp-learning-rate=0.01",
        },
        ["RecommendTask"] = new(
            RecommendTests.WritePurchases, new() { Task = "recommend", UserColumn = "user", ItemColumn = "item", Target = "count" }),
        ["AnomalyTask"] = new(Table, new() { Task = "anomaly", BatchSize = 12 }) { Training = (20, null), Errors = OnWrongLabels },
        ["SpikeTask"] = new(SkewedSeries, new() { Task = "anomaly", Model = "spikes" })
        {
            Steps = 1,
            Errors = OnSpikes,
            Exemptions = { [TaskCheck.KilledRunResumes] = "it has one step; SpikeTaskTests resumes after that" },
        },
        ["ForecastTask"] = new(
            static folder => Lines(folder, "sales.csv", ForecastTests.Sales(shops: 3, days: 100)),
            new() { Task = "forecast", Target = "sales", TimeColumn = "day", GroupColumn = "shop", Horizon = 7, KnownColumns = ["promo"] }),
        ["ImageClassificationTask"] = new(static folder => Images(folder, 30, "dark", "red"), new() { BatchSize = 6 })
        {
            Training = (8, null),
        },
        ["DetectionTask"] =
            new(static folder => DetectionTests.WriteSquares(folder, 30), new() { Task = "detection", ImageSize = 32, BatchSize = 6 })
            {
                Training = (25, null),
            },
        ["SegmentationTask"] =
            new(static folder => SegmentationTests.WriteSquares(folder, 30), new() { Task = "segmentation", BatchSize = 6 })
            {
                Training = (12, null),
            },
        ["TextClassificationTask"] = new(Texts, new() { Target = "topic", Model = Pretrained("bert"), BatchSize = 6 })
        {
            Training = (12, 1e-2),
            Exemptions = { [TaskCheck.WorkersAgree] = "BERT has dropout, whose masks each worker draws for itself" },
        },
        ["PretrainingTask"] = new(Prose, new() { Task = "language-model", ModelSize = "40K", Context = 8, BatchSize = 6 })
        {
            Training = (10, null),
            Errors = static run => (run.TestLoss, run.GuessingLoss!.Value),
            Exemptions = { [TaskCheck.ExportPredictsAlike] = "skein generate takes no ONNX file; the export compares its own logits" },
        },
        ["LanguageModelTask"] = new(Prose, new() { Task = "language-model", Model = "gpt-tiny", Context = 8, BatchSize = 6 })
        {
            Training = (10, null),
            // The baseline guesses among the text's 16 characters.
            Errors = static run => (run.TestLoss, Math.Log(16)),
            Exemptions = { [TaskCheck.ExportPredictsAlike] = "skein generate takes no ONNX file; the export compares its own logits" },
        },
        ["LanguageFineTuningTask"] = new(Completions, new() { Model = Pretrained("llama2"), BatchSize = 6 })
        {
            Training = (6, 1e-2),
            Errors = static run => (run.TestLoss, run.BaselineLoss!.Value),
            Exemptions = { [TaskCheck.ExportPredictsAlike] = "it is exported as a Hugging Face folder, not as ONNX" },
        },
        ["SquaresTask"] = new(Table, new() { Target = "label", Model = "squares", BatchSize = 12 })
        {
            Exemptions = { [TaskCheck.Retrains] = "it shows the least that a task must implement" },
        },
        ["ClassMeansTask"] = new(Table, new() { Target = "label", Model = "means" })
        {
            Exemptions = { [TaskCheck.Retrains] = "it shows the least that a learner must implement" },
        },
    };

    /// <summary>Writes four classes, each around a corner of a square.</summary>
    public static string Table(string folder)
    {
        var random = new Random(1);
        return Lines(folder, "table.csv", Enumerable.Range(0, 80)
            .Select(row => $"{(row % 2 * 100) + random.Next(20)},{(row / 2 % 2 * 100) + random.Next(20)},{"abcd"[row % 4]}")
            .Prepend("x,y,label"));
    }

    /// <summary>Writes three classes with some wrong labels. Without those, a blend's candidates would never stop early.</summary>
    public static string NoisyTable(string folder)
    {
        var random = new Random(1);
        return Lines(folder, "table.csv", Enumerable.Range(0, 80)
            .Select(row => $"{(row % 3 * 100) + random.Next(20)},{random.Next(20)},{"abc"[(row % 5 == 0 ? row + 1 : row) % 3]}")
            .Prepend("x,y,label"));
    }

    public static string Lines(string folder, string name, IEnumerable<string> lines)
    {
        File.WriteAllLines(Path.Combine(folder, name), lines);
        return Path.Combine(folder, name);
    }

    // Each value of a row in the wrong corner is usual, so limits on single columns cannot find it.
    private static (double, double) OnWrongLabels(TrainSummary run)
    {
        string data = Lines(run.RunDirectory, "odd.csv", Enumerable.Range(0, 16)
            .Select(static row => $"{(row % 2 * 100) + 10},{(row / 2 % 2 * 100) + 10},{"abcd"[row / 4]},{row % 4 != row / 4}")
            .Prepend("x,y,label,odd"));
        return OnOddRows(run, data);
    }

    private static (double, double) OnSpikes(TrainSummary run)
    {
        int[] spikes = [20, 45, 70];
        IEnumerable<string> rows =
            SpikeTaskTests.Trend(spikes).Select((value, day) => FormattableString.Invariant($"{value},{spikes.Contains(day)}"));
        return OnOddRows(run, Lines(run.RunDirectory, "odd.csv", rows.Prepend("x,odd")));
    }

    private static (double, double) OnOddRows(TrainSummary run, string data)
    {
        using Predictor detector = Workloads.TrainedModel.LoadPredictor(run.RunDirectory);
        TaskScore score = detector.Score(data, new() { TargetColumn = "odd" });
        return (1 - score.Metrics["auc"], 1 - score.BaselineMetrics!["auc"]);
    }

    // Its tail raises the detector's limit, and it has a batch for each of three ranks.
    private static string SkewedSeries(string folder)
    {
        var random = new Random(1);
        IEnumerable<double> values = Enumerable.Range(0, 1200).Select(_ => Math.Exp(AnomalyTests.Normal(random)));
        return Lines(folder, "series.csv", values.Select(static value => FormattableString.Invariant($"{value:F3}")).Prepend("x"));
    }

    private static string Pretrained(string name) => Repository.PathOf($"tests/Skein.Workloads.Tests/Pretrained/fixtures/{name}");

    public static string Images(string folder, int count, params string[] classes)
    {
        var random = new Random(1);
        for (int image = 0; image < count; image++)
        {
            using var bitmap = new SKBitmap(8, 8);
            bitmap.Pixels = [.. Enumerable.Range(0, 64).Select(_ => new SKColor((byte)random.Next(100 + (image % 2 * 150)), 40, 90))];
            using SKData png = bitmap.Encode(SKEncodedImageFormat.Png, 100);
            string label = Directory.CreateDirectory(Path.Combine(folder, "images", classes[image % classes.Length])).FullName;
            File.WriteAllBytes(Path.Combine(label, $"{image}.png"), png.ToArray());
        }

        return Path.Combine(folder, "images");
    }

    private static string Texts(string folder)
    {
        string[] words = ["the", "fox", "is", "late", "in", "rain"], topics = ["card", "tea"];
        var rows = from a in words from b in words from topic in topics select $"{topic} {a} {topic} {b} {topic},{topic}";
        return Lines(folder, "texts.csv", rows.Prepend("question,topic"));
    }

    private static string Prose(string folder) =>
        Lines(folder, "text.txt", Enumerable.Range(0, 40).Select(static line => $"line {line % 10}"));

    private static string Completions(string folder) => Lines(folder, "pairs.jsonl", Enumerable.Range(0, 30).Select(static row =>
        $$"""{"prompt": "the lazy", "completion": " dog{{string.Concat(Enumerable.Repeat(" jumps", row % 4))}}"}"""));
}
