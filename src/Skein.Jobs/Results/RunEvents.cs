using System.Text.Json.Nodes;
using Skein.Training.Recording;

namespace Skein.Jobs.Results;

/// <summary>Shows a run to TensorBoard, in a file of its folder. Not thread-safe.</summary>
internal sealed class RunEvents : IDisposable
{
    /// <summary>Begins the file.</summary>
    /// <param name="directory">The run's folder.</param>
    /// <param name="configuration">Its settings; null for none.</param>
    internal RunEvents(string directory, JsonObject? configuration)
    {
        Writer = TensorBoardWriter.CreateForRun(directory);
        if (configuration is null) return;
        RunResults.AddHyperparameters(Writer, configuration);
        Writer.AddText(0, "command", $"    skein {string.Join(' ', configuration["command"]!.AsArray())}");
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
}
