using ScottPlot;

namespace Skein.Cli.Observability;

/// <summary>Files of plots.</summary>
internal static class Picture
{
    private const int Width = 900;
    private const int Height = 560;

    /// <exception cref="UsageException">The name is none of a picture; says which option gave it.</exception>
    public static string Checked(string option, string path) => Path.GetExtension(path) is ".svg" or ".png"
        ? path
        : throw new UsageException($"{option} is {path}: the file name must end in .svg or .png");

    public static void Save(Plot plot, string path)
    {
        if (Path.GetExtension(path) == ".svg") plot.SaveSvg(path, Width, Height);
        else plot.SavePng(path, Width, Height);
    }
}
