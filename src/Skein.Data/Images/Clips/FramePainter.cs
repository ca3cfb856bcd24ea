using Skein.Preprocessing.Video;
using SkiaSharp;

namespace Skein.Data.Images.Clips;

/// <summary>Draws boxes and captions, in a color for each class. Not thread-safe.</summary>
internal sealed class FramePainter : IDisposable
{
    // Steps of the golden angle keep the hues of any number of classes apart.
    private const float FirstHue = 120, HueStep = 137.5f;
    private const float SmallestText = 10, LinesInFrame = 32;

    private readonly Dictionary<string, SKColor> colors = [];
    private readonly SKPaint paint = new() { IsAntialias = true };

    public FramePainter(IReadOnlyList<string> labels)
    {
        foreach ((int index, string label) in labels.Index())
        {
            colors[label] = SKColor.FromHsv((FirstHue + (index * HueStep)) % 360, 70, 100);
        }

        SKTypeface font = FindFont($"{string.Concat(labels)}0.");
        paint.Typeface = font;
        UnprintableLabel = labels.FirstOrDefault(label => !font.ContainsGlyphs(label));
    }

    /// <summary>A class whose characters the font lacks, or null.</summary>
    public string? UnprintableLabel { get; }

    public unsafe void Draw(byte[] rgba, FrameFormat format, FrameMark[] marks)
    {
        paint.TextSize = Math.Max(SmallestText, Math.Min(format.Height, format.Width) / LinesInFrame);
        paint.StrokeWidth = Math.Max(2, paint.TextSize / 8);
        var toPixels = SKMatrix.CreateScale(format.Width, format.Height);
        fixed (byte* pixels = rgba)
        {
            var layout = new SKImageInfo(format.Width, format.Height, SKColorType.Rgba8888, SKAlphaType.Opaque);
            using var surface = SKSurface.Create(layout, (nint)pixels, layout.RowBytes);

            // The best result ends up on top.
            for (int i = marks.Length - 1; i >= 0; i--) Draw(surface.Canvas, marks[i], toPixels.MapRect(marks[i].Box), format.Width);
        }
    }

    public void Dispose() => paint.Dispose();

    // Skia shares its typefaces, so they are not disposed.
    private static SKTypeface FindFont(string text)
    {
        IEnumerable<string> families = SKFontManager.Default.FontFamilies
            .OrderByDescending(static name => name == "Arial" || name.EndsWith(" Sans", StringComparison.Ordinal));
        IEnumerable<SKTypeface> fonts = families.Select(static name => SKTypeface.FromFamilyName(name));
        return fonts.FirstOrDefault(font => font?.ContainsGlyphs(text) == true) ?? SKTypeface.Default;
    }

    private void Draw(SKCanvas canvas, FrameMark mark, SKRect box, int frameWidth)
    {
        paint.Color = colors[mark.Label];
        paint.IsStroke = true;
        canvas.DrawRect(box, paint);

        paint.IsStroke = false;
        string caption = FormattableString.Invariant($" {mark.Label} {mark.Score:0.00} ");
        float width = paint.MeasureText(caption);
        float left = Math.Max(0, Math.Min(box.Left, frameWidth - width));
        float top = Math.Max(0, box.Top - paint.FontSpacing);
        canvas.DrawRect(left, top, width, paint.FontSpacing, paint);
        paint.Color = SKColors.Black;
        canvas.DrawText(caption, left, top - paint.FontMetrics.Ascent, paint);
    }
}

/// <summary>A result to draw. Its box is in fractions of the frame, and empty for the class of the whole frame.</summary>
internal readonly record struct FrameMark(string Label, float Score, SKRect Box = default);
