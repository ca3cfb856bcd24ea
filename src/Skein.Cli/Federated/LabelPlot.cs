using ScottPlot;
using ScottPlot.Colormaps;
using ScottPlot.TickGenerators;

namespace Skein.Cli.Federated;

/// <summary>Draws how many samples of each label every client has: a column for each client, from label 0 at its foot.</summary>
internal static class LabelPlot
{
    private const int Width = 800, Height = 480;
    private const int MaxApart = 50;
    private const string Font = "DejaVu Sans";

    // Paul Tol's muted colours, which the colour-blind tell apart, in an order that alternates dark and light ones for print.
    private static readonly string[] Colours =
        ["332288", "88CCEE", "117733", "DDCC77", "882255", "44AA99", "AA4499", "DDDDDD", "999933", "CC6677"];

    /// <summary>Writes the picture; its format is the file's ending.</summary>
    /// <exception cref="InvalidOperationException">This machine has no fonts.</exception>
    public static void Save(string path, string title, int[][] histograms)
    {
        if (SkiaSharp.SKFontManager.Default.FontFamilyCount == 0)
        {
            throw new InvalidOperationException("plots need a font, and none is installed: apt-get install fonts-dejavu-core");
        }

        using var plot = new Plot { ScaleFactor = 1.6 };
        plot.Font.Set(Font);
        int labels = histograms[0].Length;
        for (int label = 0; label < labels; label++)
        {
            Bar[] bars =
            [
                .. histograms.Select((client, index) => new Bar
                {
                    Position = index,
                    ValueBase = client[..label].Sum(),
                    Value = client[..(label + 1)].Sum(),
                    FillColor = labels <= Colours.Length ? Color.FromHex(Colours[label]) : new Viridis().GetColor((double)label / labels),
                    LineWidth = 0,
                    Size = histograms.Length > MaxApart ? 1 : 0.85,
                }),
            ];
            plot.Add.Bars(bars).LegendText = $"{label}";
        }

        Label(plot, title);
        if (Path.GetExtension(path) == ".png")
        {
            plot.SavePng(path, Width, Height);
            return;
        }

        // Where it is looked at there may be other fonts.
        string svg = plot.GetSvgXml(Width, Height).Replace($"\"{Font}\"", $"\"{Font}, sans-serif\"", StringComparison.Ordinal);
        File.WriteAllText(path, svg);
    }

    private static void Label(Plot plot, string title)
    {
        plot.Title(title);
        plot.XLabel("client");
        plot.YLabel("samples of each label");
        plot.HideGrid();
        plot.Axes.Margins(horizontal: 0.02);
        plot.Axes.Margins(bottom: 0);
        plot.Axes.Bottom.TickGenerator = new NumericAutomatic { IntegerTicksOnly = true };
        plot.Axes.Bottom.MinorTickStyle.Length = 0;
        plot.Axes.Left.MinorTickStyle.Length = 0;
        plot.Axes.Top.FrameLineStyle.Width = 0;
        plot.Axes.Right.FrameLineStyle.Width = 0;
        plot.Legend.OutlineWidth = 0;
        plot.Legend.ShadowColor = Colors.Transparent;
        plot.ShowLegend(ScottPlot.Edge.Right);
    }
}
