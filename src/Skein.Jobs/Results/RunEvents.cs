using System.ComponentModel;
using System.Text.Json;
using Skein.Hosting.Observability;
using Skein.Training;

namespace Skein.Jobs;

/// <summary>Shows a run to TensorBoard, in a file of its folder. Not thread-safe.</summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed class RunEvents : IDisposable
{
    /// <summary>Begins the file.</summary>
    /// <param name="directory">The run's folder.</param>
    /// <param name="configuration">Its settings; null for none.</param>
    public RunEvents(string directory, RunEnvironment? configuration)
    {
        Writer = new TensorBoardWriter(directory);
        if (configuration is null) return;
        JsonElement settings = JsonSerializer.SerializeToElement(configuration, configuration.GetType(), TrainSummary.Json);
        Writer.AddHyperparameters(
            settings.EnumerateObject().Select(static setting => KeyValuePair.Create(setting.Name, ValueOf(setting.Value))));
        Writer.AddText(0, "command", $"    skein {string.Join(' ', configuration.Command)}");
    }

    internal TensorBoardWriter Writer { get; }

    /// <summary>Adds the results on the test data.</summary>
    public void Add(EvaluationReport evaluation, long total)
    {
        Writer.AddScalars(total, ("test/loss", evaluation.Loss));
        AddIfKnown(total, "test/accuracy", evaluation.Accuracy);
    }

    /// <inheritdoc/>
    public void Dispose() => Writer.Dispose();

    /// <summary>Adds a scalar unless it is null.</summary>
    public void AddIfKnown(long step, string tag, double? value)
    {
        if (value is { } known) Writer.AddScalars(step, (tag, known));
    }

    private static object? ValueOf(JsonElement value) => value.ValueKind switch
    {
        JsonValueKind.String => value.GetString(),
        JsonValueKind.Number => value.GetDouble(),
        JsonValueKind.True or JsonValueKind.False => value.GetBoolean(),
        _ => null,
    };
}
