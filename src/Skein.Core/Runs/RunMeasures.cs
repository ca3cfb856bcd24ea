using System.Text.Json;

namespace Skein.Core.Runs;

/// <summary>A value of a metric. Two scores can be compared only if their names and their units are equal.</summary>
/// <param name="Name">The metric, such as <c>rmse</c>.</param>
/// <param name="Unit">Such as <c>price</c>; null for a plain ratio, or if it is unknown.</param>
/// <param name="Value">The value.</param>
internal sealed record Score(string Name, string? Unit, double Value);

/// <summary>Says what the numbers in a run directory measure.</summary>
internal sealed class RunMeasures(JsonElement configuration, JsonElement summary, JsonElement job)
{
    private const string Loss = "loss";

    /// <summary>The fields of <see cref="RunFiles.Metrics"/> that are in the <see cref="LossUnit"/>.</summary>
    public static IReadOnlyList<string> LossFields { get; } = [Loss, "own_loss", "validation_loss", "test_loss"];

    /// <summary>The unit of the losses during training; null if nothing is known about them.</summary>
    public string? LossUnit => configuration.Text("loss_unit") ?? InferLossUnit();

    public static RunMeasures Read(string directory) => new(
        RunReader.ReadObject(directory, RunFiles.Configuration),
        RunReader.ReadObject(directory, RunFiles.Summary),
        RunReader.ReadObject(directory, RunFiles.Job));

    /// <summary>Returns the unit of a language model's loss.</summary>
    public static string FormatTokenUnit(string tokenizer) => $"nats per token of the tokenizer {tokenizer}";

    /// <summary>Returns the unit of a loss that only its workload or task defines.</summary>
    public static string FormatOwnUnit(string workload) => $"objective of {workload}";

    /// <summary>Returns the metric of the verdict, or else the given accuracy, the task's main metric or the given loss.</summary>
    public Score? FindMainScore(double? accuracy, double? loss)
    {
        JsonElement metrics = summary.Object("test_metrics");
        string? judged = summary.Object("verdict").Text("metric");
        if (judged is not null && metrics.Number(judged) is { } score) return new(judged, FindUnit(judged), score);
        if (accuracy is not null) return new("accuracy", null, accuracy.Value);
        string? main = metrics.EnumerateObject().Select(static metric => metric.Name).FirstOrDefault();
        if (main is not null && metrics.Number(main) is { } value) return new(main, FindUnit(main), value);
        return loss is null ? null : new(Loss, FindUnit(Loss), loss.Value);
    }

    private string? FindUnit(string metric) => summary.Object("units").Text(metric) ?? (metric == Loss ? LossUnit : null);

    // Not every run records a unit: federations and users' programs do not.
    private string? InferLossUnit()
    {
        if (configuration.Object("language").Text("tokenizer") is { } tokenizer) return FormatTokenUnit(tokenizer);
        if (configuration.Text("workload") is not { } workload) return null;
        string? subject = job.Text("target") ?? summary.Text("target");
        // The tokenizer comes with the model.
        if (workload == "pretrained") subject ??= Path.GetFileName(configuration.Text("model"));
        return FormatOwnUnit(subject is null ? workload : $"{workload} for {subject}");
    }
}
