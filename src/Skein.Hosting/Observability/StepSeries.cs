using Skein.Core.Runs;

namespace Skein.Hosting.Observability;

/// <summary>Reads the per-step values of one metric of a run. Steps that a resume abandoned are omitted.</summary>
public static class StepSeries
{
    /// <summary>Reads one metric from the first rank's metrics file, which may still be being written.</summary>
    /// <param name="directory">The run's folder.</param>
    /// <param name="field">The metric's field name.</param>
    /// <returns>
    /// The steps, their values (NaN for null), and the name of the axis: <c>step</c> or <c>round</c>. A line of aggregated steps gives its
    /// last step and its mean.
    /// </returns>
    /// <exception cref="InvalidDataException">The field does not exist; the message lists the available fields.</exception>
    /// <exception cref="FileNotFoundException">The run has no metrics.</exception>
    public static (double[] Steps, double[] Values, string Axis) Read(string directory, string field)
    {
        (double[] steps, double[] values, _, _, string axis) = ReadWithExtremes(directory, field);
        return (steps, values, axis);
    }

    /// <summary>Like <see cref="Read"/>, with the smallest and largest value among the steps that each point covers.</summary>
    /// <exception cref="InvalidDataException">The field does not exist; the message lists the available fields.</exception>
    /// <exception cref="FileNotFoundException">The run has no metrics.</exception>
    public static (double[] Steps, double[] Values, double[] Min, double[] Max, string Axis) ReadWithExtremes(
        string directory, string field)
    {
        string path = RunReader.MetricFiles(directory).Values.FirstOrDefault()
            ?? throw new FileNotFoundException(
                $"{directory} has no {RunFiles.Metrics}; check that it is a run directory and that training has started");
        var parser = new MetricParser();
        var known = new HashSet<string>();
        (double Step, MetricValue Metric)[] points = [.. RunReader.ReadMetrics(path, 0, parser, Find).OfType<(double, MetricValue)>()];
        if (points.Length == 0)
        {
            throw new InvalidDataException(
                known.Count == 0
                    ? $"{path} has no steps yet"
                    : $"the steps in {path} have no field {field}: choose one of {string.Join(", ", known)}");
        }

        return (
            Array.ConvertAll(points, static point => point.Step), Array.ConvertAll(points, static point => point.Metric.Value),
            Array.ConvertAll(points, static point => point.Metric.Min), Array.ConvertAll(points, static point => point.Metric.Max),
            parser.Axis);

        (double, MetricValue)? Find(MetricParser line)
        {
            if (field == line.Axis) return (line.Step, new MetricValue(0, field, line.Step, line.FirstStep, line.Step));
            foreach (MetricValue value in line.Values)
            {
                if (value.Name == field) return (line.Step, value);
            }

            known.Add(line.Axis);
            foreach (MetricValue value in line.Values) known.Add(value.Name);
            return null;
        }
    }
}
