namespace Skein.Hosting.Observability;

/// <summary>Reads the per-step values of one metric of a run. Steps that a resume abandoned are omitted.</summary>
internal static class StepSeries
{
    /// <summary>Reads one metric from the first rank's metrics file, which may still be being written.</summary>
    /// <returns>
    /// The steps, their values (NaN for null), and the name of the axis: <c>step</c> or <c>round</c>. A line of aggregated steps gives its
    /// last step, its mean and its extremes.
    /// </returns>
    /// <exception cref="InvalidDataException">The field does not exist; the message lists the available fields.</exception>
    /// <exception cref="FileNotFoundException">The run has no metrics.</exception>
    public static (double[] Steps, double[] Values, double[] Min, double[] Max, string Axis) Read(
        string directory, string field)
    {
        string path = RunReader.MetricFiles(directory).Values.FirstOrDefault()
            ?? throw new FileNotFoundException(
                $"{directory} has no {RunFiles.Metrics}; check that it is a run directory and that training has started");
        (List<StepPoint> points, string axis) = ReadPoints(path, field);
        if (points.Count == 0) throw new InvalidDataException(DescribeMissingField(path, field));
        return (
            [.. points.Select(static point => (double)point.Step)], [.. points.Select(static point => point.Value)],
            [.. points.Select(static point => point.Min)], [.. points.Select(static point => point.Max)], axis);
    }

    /// <summary>Reads the lines of a whole metrics file that have a field.</summary>
    internal static (List<StepPoint> Points, string Axis) ReadPoints(string path, string field)
    {
        var parser = new MetricParser([field]);
        var points = new List<StepPoint>();
        RunReader.ScanMetrics(path, 0, parser, line =>
        {
            while (points.Count > 0 && points[^1].Step >= line.FirstReplacedStep) points.RemoveAt(points.Count - 1);
            if (field == line.Axis) points.Add(new(line.Step, line.Step, line.FirstStep, line.Step));
            else if (line.Find(field) is { } found) points.Add(new(line.Step, found.Value, found.Min, found.Max));
        });
        return (points, parser.Axis);
    }

    private static string DescribeMissingField(string path, string field)
    {
        var known = new HashSet<string>();
        RunReader.ScanMetrics(path, 0, new MetricParser(), line =>
        {
            known.Add(line.Axis);
            foreach (MetricValue value in line.Values) known.Add(value.Name);
        });
        return known.Count == 0
            ? $"{path} has no steps yet"
            : $"the steps in {path} have no field {field}: choose one of {string.Join(", ", known)}";
    }
}

/// <summary>One metric in one line: the line's last step, and the mean (NaN for null) and extremes of its steps.</summary>
internal readonly record struct StepPoint(long Step, double Value, double Min, double Max);
