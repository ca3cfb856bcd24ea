using System.Text.Json;
using Skein.Collectives.Files;

namespace Skein.Hosting.Observability;

/// <summary>Reads the per-step values of one metric of a run.</summary>
public static class StepSeries
{
    private static readonly string[] Axes = ["step", "round"];

    /// <summary>Reads one metric from the first rank's metrics file, which may still be being written.</summary>
    /// <param name="directory">The run's folder.</param>
    /// <param name="field">The metric's field name.</param>
    /// <returns>The steps, their values (NaN where missing), and the name of the axis: <c>step</c> or <c>round</c>.</returns>
    /// <exception cref="InvalidDataException">The field does not exist; the message lists the available fields.</exception>
    /// <exception cref="FileNotFoundException">The run has no metrics.</exception>
    public static (double[] Steps, double[] Values, string Axis) Read(string directory, string field)
    {
        var (steps, values) = (new List<double>(), new List<double>());
        string[] known = [];
        string axis = Axes[0];
        string path = StepLine.Files(directory).Values.FirstOrDefault()
            ?? throw new FileNotFoundException(
                $"{directory} has no metrics.jsonl; check that it is a run directory and that training has started");
        foreach (string line in BoundedFile.ReadLines(path))
        {
            if (Parse(line) is not (var step, var name)) continue;
            axis = name;
            if (!step.TryGetProperty(field, out JsonElement value))
            {
                known =
                [
                    .. step.EnumerateObject().Where(static entry => entry.Value.ValueKind == JsonValueKind.Number)
                        .Select(static entry => entry.Name),
                ];
                continue;
            }

            steps.Add(step.GetProperty(axis).GetDouble());
            values.Add(value.ValueKind == JsonValueKind.Number ? value.GetDouble() : double.NaN);
        }

        if (steps.Count > 0) return ([.. steps], [.. values], axis);
        throw new InvalidDataException(
            known.Length == 0
                ? $"{path} has no steps yet"
                : $"the steps in {path} have no field {field}: choose one of {string.Join(", ", known)}");
    }

    private static (JsonElement Step, string Axis)? Parse(string line)
    {
        try
        {
            using var document = JsonDocument.Parse(line);
            JsonElement root = document.RootElement;
            if (root.ValueKind != JsonValueKind.Object) return null;
            string? axis = Array.Find(Axes, name => root.TryGetProperty(name, out JsonElement at) && at.ValueKind == JsonValueKind.Number);
            return axis is null ? null : (root.Clone(), axis);
        }
        catch (JsonException)
        {
            return null;
        }
    }
}
