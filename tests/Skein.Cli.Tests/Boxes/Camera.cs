using SkiaSharp;

namespace Skein.Cli.Tests;

/// <summary>Writes annotated frames, each with a red square, a blue one or none.</summary>
/// <param name="Shown">The classes of its frames in turn, where null is an empty frame.</param>
internal sealed record Camera(params string?[] Shown)
{
    /// <summary>The order of the classes in YOLO files; null for Pascal VOC files.</summary>
    public string[]? Classes { get; init; } = ["red", "blue"];

    /// <summary>The side of a frame, in multiples of 32 pixels.</summary>
    public int Scale { get; init; } = 1;

    public string Write(string folder, int frames, int first = 0)
    {
        Directory.CreateDirectory(folder);
        if (Classes is not null) File.WriteAllLines($"{folder}/classes.txt", Classes);
        foreach (int frame in Enumerable.Range(first, frames))
        {
            var random = new Random(frame * 7919);
            string? label = Shown[frame % Shown.Length];
            int side = label is null ? 0 : Scale * random.Next(10, 16);
            var box = SKRectI.Create(Scale * random.Next(17), Scale * random.Next(17), side, side);
            string stem = $"{folder}/planted{frame}";
            DetectionTests.Save($"{stem}.png", DetectionTests.Draw(32 * Scale, 32 * Scale, box, label == "red", random));
            if (Classes is null) File.WriteAllText($"{stem}.xml", $"<annotation>{FormatVoc(label, box)}</annotation>");
            else File.WriteAllText($"{stem}.txt", FormatYolo(label, box));
        }

        return folder;
    }

    private static string FormatVoc(string? label, SKRectI box) => label is null
        ? ""
        : $"<object><name>{label}</name><bndbox><xmin>{box.Left}</xmin><ymin>{box.Top}</ymin>"
            + $"<xmax>{box.Right}</xmax><ymax>{box.Bottom}</ymax></bndbox></object>";

    private string FormatYolo(string? label, SKRect box)
    {
        if (label is null) return "";
        float side = 32 * Scale;
        return FormattableString.Invariant(
            $"{Array.IndexOf(Classes!, label)} {box.MidX / side} {box.MidY / side} {box.Width / side} {box.Height / side}");
    }
}
