using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Images;
using Skein.Data.Images.Cases;

namespace Skein.Data.Detection;

/// <summary>What the report shows of a detector: each class's average precision, and a few held-out images with their boxes.</summary>
internal static class DetectionCharts
{
    private const int Samples = 4, LongerSide = 320, JpegQuality = 60, MaxBoxes = 100;
    private const float ShownScore = 0.4f;

    private static readonly JsonSerializerOptions Json = new() { PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower };

    public static JsonObject Of(AveragePrecision precision, AnnotatedImage[] images, Box[][] found, DetectorSpec spec)
    {
        float threshold = spec.Threshold ?? ShownScore;
        // Evenly spaced, so that they show the failures as often as these occur.
        int[] withObjects = [.. Enumerable.Range(0, images.Length).Where(index => images[index].Boxes.Length > 0)];
        int count = Math.Min(Samples, withObjects.Length);
        var detection = new
        {
            Classes = precision.ByClass.Select(static one => new { one.Label, Boxes = one.Objects, AveragePrecision = one.Precision }),
            Threshold = threshold,
            Samples = Enumerable.Range(0, count).Select(sample => withObjects[sample * withObjects.Length / count])
                .Where(index => !ArchiveExport.MayShowText(images[index].Entry))
                .Select(index => Sample(images[index], found[index].Where(box => box.Score > threshold), spec.Input.Shape.Mapping)),
        };
        return JsonSerializer.SerializeToNode(new { Detection = detection }, Json)!.AsObject();
    }

    private static object Sample(AnnotatedImage image, IEnumerable<Box> found, PixelRange? range)
    {
        double scale = Math.Min(1, (double)LongerSide / Math.Max(image.Size.Height, image.Size.Width));
        var shape = new ImageShape(Math.Max(1, (int)(image.Size.Height * scale)), Math.Max(1, (int)(image.Size.Width * scale)), 3);
        var pixels = new byte[shape.Length];
        image.Entry.Decode(shape with { Range = range }, pixels);
        return new
        {
            Name = Path.GetFileName(image.Entry.Path),
            shape.Width,
            shape.Height,
            Jpeg = Thumbnail.Encode(pixels, shape, Math.Max(shape.Height, shape.Width), JpegQuality),
            Truth = Describe(image.Boxes),
            Found = Describe(found),
        };
    }

    private static IEnumerable<object> Describe(IEnumerable<Box> boxes) => boxes.Take(MaxBoxes).Select(static box => new
    {
        box.Label,
        Score = Math.Round(box.Score, 2),
        Edges = new[] { box.Left, box.Top, box.Right, box.Bottom }.Select(static edge => Math.Round(edge, 3)),
    });
}
