using System.ComponentModel;
using System.Text.Json;
using Skein.Hosting.Observability;
using Skein.Training;

namespace Skein.Jobs;

/// <summary>Shows a run to TensorBoard, in a file of its folder. Not thread-safe.</summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed class RunEvents : IDisposable
{
    // TensorBoard shows a thousand points of a curve, and has to read all.
    private const int StepsBetweenPhases = 50;

    private readonly TensorBoardWriter writer;
    private long steps;

    /// <summary>Begins the file.</summary>
    /// <param name="directory">The run's folder.</param>
    /// <param name="configuration">Its settings; null for none.</param>
    public RunEvents(string directory, RunEnvironment? configuration)
    {
        writer = new TensorBoardWriter(directory);
        if (configuration is null) return;
        JsonElement settings = JsonSerializer.SerializeToElement(configuration, configuration.GetType(), TrainSummary.Json);
        writer.AddHyperparameters(
            settings.EnumerateObject().Select(static setting => KeyValuePair.Create(setting.Name, ValueOf(setting.Value))));
        writer.AddText(0, "command", $"    skein {string.Join(' ', configuration.Command)}");
    }

    /// <summary>Adds a step.</summary>
    /// <param name="step">What it was.</param>
    /// <param name="total">How many there have been, over all fits.</param>
    public void Add(StepInfo step, long total)
    {
        StepPhases phases = step.Phases;
        writer.AddScalars(
            total, ("loss", step.Loss), ("learning_rate", step.LearningRate),
            ("samples_per_second", step.Samples / phases.Total.TotalSeconds));
        AddIfKnown(total, "gradient_norm", step.GradientNorm);
        if (++steps % StepsBetweenPhases != 0) return;
        writer.AddScalars(
            total, ("seconds/data", phases.Data.TotalSeconds), ("seconds/forward", phases.Forward.TotalSeconds),
            ("seconds/backward", phases.Backward.TotalSeconds), ("seconds/communication", phases.Communication.TotalSeconds),
            ("seconds/optimizer", phases.Optimizer.TotalSeconds));
    }

    /// <summary>Adds the results on the test data.</summary>
    public void Add(EvaluationReport evaluation, long total)
    {
        writer.AddScalars(total, ("test/loss", evaluation.Loss));
        AddIfKnown(total, "test/accuracy", evaluation.Accuracy);
    }

    /// <inheritdoc/>
    public void Dispose() => writer.Dispose();

    /// <summary>Adds a scalar unless it is null.</summary>
    public void AddIfKnown(long step, string tag, double? value)
    {
        if (value is { } known) writer.AddScalars(step, (tag, known));
    }

    private static object? ValueOf(JsonElement value) => value.ValueKind switch
    {
        JsonValueKind.String => value.GetString(),
        JsonValueKind.Number => value.GetDouble(),
        JsonValueKind.True or JsonValueKind.False => value.GetBoolean(),
        _ => null,
    };
}
