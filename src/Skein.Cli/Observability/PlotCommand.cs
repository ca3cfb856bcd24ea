using System.CommandLine;
using ScottPlot;
using Skein.Cli.Checkpoints;
using Skein.Core;
using Skein.Core.Runs;
using Skein.Hosting.Observability;

namespace Skein.Cli.Observability;

/// <summary>Runs <c>skein plot</c>: curves of runs as a picture.</summary>
internal static class PlotCommand
{
    private static readonly Argument<string[]> Directories = new("RUN_DIR")
    {
        Description = "Run directories or URLs (s3://, az://); each is drawn as one curve",
        Arity = ArgumentArity.OneOrMore,
    };

    private static readonly Option<string> Output = NewOption.WithDefault(
        "--output", "FILE", "Image file to write (.svg or .png)", "loss.svg");

    private static readonly Option<string> Field = NewOption.WithDefault(
        "--field", "NAME", $"Field of {RunFiles.Metrics} to plot, such as loss, learning_rate, samples_per_second or step_seconds", "loss");

    private static readonly Option<double> Smoothing = NewOption.WithDefault(
        "--smoothing", "S", "Weight of the exponential moving average, at least 0 (no smoothing) and less than 1", 0.0);

    private static readonly Option<bool> Logarithmic = NewOption.Flag("--log", "Use a logarithmic y-axis");

    public static Command Create() => NewCommand.Of(
        "plot", "Plot a metric of one or more runs", [Directories, Output, Field, Smoothing, Logarithmic, CheckpointPlace.Endpoint], Draw);

    private static int Draw(ParseResult parsed)
    {
        string output = Picture.Checked(Output.Name, parsed.GetValue(Output)!);
        double smoothing = parsed.GetValue(Smoothing);
        if (smoothing is not (>= 0 and < 1)) throw new UsageException($"--smoothing is {smoothing}: it must be at least 0 and less than 1");
        string[] directories = [.. parsed.GetValue(Directories)!.Select(run => RunArgument.Open(parsed, run))];
        string field = parsed.GetValue(Field)!;
        bool isLoss = RunMeasures.LossFields.Contains(field);
        ILookup<string?, string> byUnit = directories.ToLookup(directory => isLoss ? RunMeasures.Read(directory).LossUnit : null);
        List<Plot> panels = [];
        using var cleanup = new OnDispose(() => panels.ForEach(static panel => panel.Dispose()));
        foreach (IGrouping<string?, string> runs in byUnit)
        {
            var panel = new Plot();
            panels.Add(panel);
            AddCurves(panel, runs, field, smoothing, parsed.GetValue(Logarithmic));
            if (runs.Key is { } unit) panel.Title(Notice.Printable(unit));
            if (directories.Length > 1) panel.ShowLegend(Alignment.UpperRight);
        }

        Picture.Save(panels, output);
        if (panels.Count > 1) Console.Error.WriteLine($"{Notice.NotePrefix}the losses have different units, so each unit has a panel");
        Console.WriteLine(output);
        return 0;
    }

    private static void AddCurves(Plot plot, IEnumerable<string> directories, string field, double smoothing, bool isLogarithmic)
    {
        var axes = new SortedSet<string>(StringComparer.Ordinal);
        foreach (string directory in directories)
        {
            (double[] steps, double[] values, double[] min, double[] max, string axis) = StepSeries.Read(directory, field);
            axes.Add(axis);
            Smooth(values, smoothing);
            int[] drawn = CurveThinning.Choose(steps, values, values);
            var curve = plot.Add.ScatterLine(Array.ConvertAll(drawn, at => steps[at]), Array.ConvertAll(drawn, at => Scaled(values[at])));
            // Aggregated steps are drawn as a band, so that their spikes stay visible.
            (double Step, double Top, double Bottom)[] band =
            [
                .. CurveThinning.Choose(steps, min, max).Select(at => (Step: steps[at], Top: Scaled(max[at]), Bottom: Scaled(min[at])))
                    .SkipWhile(static point => !(point.Top > point.Bottom))
                    .Where(static point => double.IsFinite(point.Top - point.Bottom)),
            ];
            if (band.Length > 0)
            {
                var range = plot.Add.FillY(band);
                (range.FillColor, range.LineWidth, range.LineColor) = (curve.Color.WithAlpha(0.2), 1, curve.Color.WithAlpha(0.2));
            }

            curve.LineWidth = 2;
            curve.LegendText = Path.GetFileName(Path.TrimEndingDirectorySeparator(Path.GetFullPath(directory)));
        }

        if (isLogarithmic)
        {
            plot.Axes.Left.TickGenerator = new ScottPlot.TickGenerators.NumericAutomatic
            {
                IntegerTicksOnly = true,
                MinorTickGenerator = new ScottPlot.TickGenerators.LogMinorTickGenerator(),
                LabelFormatter = static power => $"{Math.Pow(10, power):G3}",
            };
        }

        plot.XLabel(string.Join(" or ", axes));
        plot.YLabel(field.Replace('_', ' '));

        double Scaled(double value) => !isLogarithmic ? value : value > 0 ? Math.Log10(value) : double.NaN;
    }

    // Exponentially, as TensorBoard does; the first values are not drawn towards 0.
    private static void Smooth(double[] values, double smoothing)
    {
        double mean = 0, weight = 0;
        for (int i = 0; i < values.Length; i++)
        {
            if (double.IsNaN(values[i])) continue;
            mean = (smoothing * mean) + ((1 - smoothing) * values[i]);
            weight = (smoothing * weight) + 1 - smoothing;
            values[i] = mean / weight;
        }
    }
}
