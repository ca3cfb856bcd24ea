using ScottPlot;
using SkiaSharp;

namespace Skein.Cli.Observability;

/// <summary>Files of plots.</summary>
internal static class Picture
{
    private const int Width = 900;
    private const int Height = 560;
    private const int PanelHeight = 360;

    /// <exception cref="UsageException">The name is none of a picture; says which option gave it.</exception>
    public static string Checked(string option, string path) => Path.GetExtension(path) is ".svg" or ".png"
        ? path
        : throw new UsageException($"{option} is {path}: the file name must end in .svg or .png");

    public static void Save(Plot plot, string path) => Save([plot], path);

    /// <summary>Saves plots above each other.</summary>
    public static void Save(IReadOnlyList<Plot> panels, string path)
    {
        var stack = new Multiplot();
        stack.Reset(panels[0]);
        foreach (Plot panel in panels.Skip(1)) stack.AddPlot(panel);
        int height = Math.Max(Height, panels.Count * PanelHeight);
        if (Path.GetExtension(path) == ".png")
        {
            stack.SavePng(path, Width, height);
            return;
        }

        // The canvas completes the document when it is disposed.
        using var svg = new MemoryStream();
        using (SKCanvas canvas = SKSvgCanvas.Create(new SKRect(0, 0, Width, height), svg))
        {
            stack.Render(canvas, new PixelRect(0, Width, height, 0));
        }

        File.WriteAllBytes(path, svg.ToArray());
    }
}
