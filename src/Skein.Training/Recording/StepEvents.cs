using System.Runtime.InteropServices;
using System.Text;
using Skein.Core.Runs;
using Skein.Training.Telemetry;

namespace Skein.Training.Recording;

/// <summary>Copies the main curves of a run's metrics lines to TensorBoard.</summary>
internal sealed class StepEvents(TensorBoardWriter writer)
{
    // TensorBoard shows a thousand points of a curve, but has to read all of them.
    private const int StepsBetweenPhases = 50;

    // Upper bounds for an event's frame, time and step, and for a value's frame.
    private const int EventBytes = 40;
    private const int ValueBytes = 12;

    private static readonly Dictionary<string, string> Phases = new()
    {
        ["data_seconds"] = "seconds/data",
        ["forward_seconds"] = "seconds/forward",
        ["backward_seconds"] = "seconds/backward",
        ["communication_seconds"] = "seconds/communication",
        ["optimizer_seconds"] = "seconds/optimizer",
    };

    private readonly List<(string Tag, double Value)> values = [];

    /// <summary>Writes a line. An evaluation in it is shown at the preceding step, whose parameters it measured.</summary>
    /// <returns>An upper bound on the bytes written.</returns>
    public int Add(StepWindow window)
    {
        for (int at = 0; at < window.Fields.Count; at++)
        {
            if (window.Fields[at] is not { Kind: FieldKind.Evaluation } field) continue;
            values.Add(($"test/{field.Name["test_".Length..]}", field.Value));
        }

        int bytes = values.Count > 0 ? Write(window.Step - 1) : 0;
        bool hasPhases = window.Step / StepsBetweenPhases > (window.Step - window.Steps) / StepsBetweenPhases;
        for (int at = 0; at < window.Fields.Count; at++)
        {
            StepWindow.Field field = window.Fields[at];
            if (hasPhases && Phases.TryGetValue(field.Name, out string? phase)) values.Add((phase, field.Value));
            bool isSetting = field.Name is "learning_rate" or "samples_per_second";
            bool isCustom = field.Kind != FieldKind.Evaluation && !StepFields.IsStandard(field.Name);
            if (!isSetting && !isCustom && field.Name is not ("loss" or "gradient_norm")) continue;
            values.Add((field.Name, field.Value));
            if (isSetting || !field.HasRange) continue;
            values.Add(($"{field.Name}/min", field.Min));
            values.Add(($"{field.Name}/max", field.Max));
        }

        return bytes + Write(window.Step);
    }

    /// <summary>Writes an evaluation that no line carries, because no step has followed it.</summary>
    public void Add(long step, EvaluationReport report) =>
        writer.AddScalars(step, [.. StepFields.Of(report).Select(static metric => ($"test/{metric.Name}", metric.Value))]);

    private int Write(long step)
    {
        try
        {
            writer.AddScalars(step, CollectionsMarshal.AsSpan(values));
            int bytes = EventBytes;
            foreach ((string tag, _) in values) bytes += ValueBytes + Encoding.UTF8.GetByteCount(tag);
            return bytes;
        }
        finally
        {
            values.Clear();
        }
    }
}
