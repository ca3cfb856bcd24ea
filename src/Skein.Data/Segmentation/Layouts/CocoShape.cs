using System.Text.Json;
using Skein.Data.Detection.Annotations;

namespace Skein.Data.Segmentation.Layouts;

/// <summary>Turns the <c>segmentation</c> of a COCO annotation into the pixels that pycocotools marks.</summary>
/// <param name="height">The rows of the image.</param>
/// <param name="width">Its columns.</param>
internal sealed class CocoShape(int height, int width)
{
    // COCO draws outlines on a grid that is five times finer than the pixels.
    private const int Detail = 5, Middle = Detail / 2;
    private const int MaxCrossings = 1 << 24;

    /// <summary>Returns the runs of marked pixels, which are numbered column by column. Runs may overlap.</summary>
    /// <exception cref="JsonException">It is neither polygons nor run lengths for this image.</exception>
    /// <exception cref="InvalidOperationException">A value has the wrong type.</exception>
    public (int Start, int End)[] ListRuns(JsonElement segmentation)
    {
        if (segmentation.ValueKind == JsonValueKind.Object) return [.. Pair(ReadRunEnds(segmentation))];
        JsonElement[] polygons = segmentation[0].ValueKind == JsonValueKind.Array ? [.. segmentation.EnumerateArray()] : [segmentation];
        return [.. polygons.Select(TracePolygon).SelectMany(Pair)];
    }

    private static IEnumerable<(int Start, int End)> Pair(List<int> borders) =>
        Enumerable.Range(0, borders.Count / 2).Select(run => (borders[2 * run], borders[(2 * run) + 1]));

    private static double[] ReadNumbers(JsonElement list) => [.. list.EnumerateArray().Select(static one => CocoFile.ReadNumber(one))];

    private static int Snap(double position) => (int)(position + 0.5);

    // Each character has five bits of a signed number, and a sixth if more follow. From the fourth, a number is relative to the one of
    // the same color before it.
    private static double[] UnpackLengths(string packed)
    {
        const int Bits = 5, Continues = 1 << Bits, LongBits = 64;
        List<double> lengths = [];
        long number = 0;
        int filled = 0;
        foreach (int code in packed.Select(static letter => letter - '0'))
        {
            number |= (long)(code % Continues) << filled;
            filled += Bits;
            if (code >= Continues) continue;
            long signed = number << (LongBits - filled) >> (LongBits - filled);
            lengths.Add(lengths.Count > 2 ? lengths[^2] + signed : signed);
            number = 0;
            filled = 0;
        }

        return [.. lengths];
    }

    private List<int> ReadRunEnds(JsonElement runs)
    {
        bool hasOtherSize = runs.TryGetProperty("size", out JsonElement size) && !ReadNumbers(size).SequenceEqual([height, width]);
        if (!runs.TryGetProperty("counts", out JsonElement counts)) throw new JsonException("it has no 'counts'");
        double[] lengths = counts.ValueKind == JsonValueKind.String ? UnpackLengths(counts.GetString()!) : ReadNumbers(counts);
        if (hasOtherSize || lengths.Sum() != height * width || lengths.Any(static length => length < 0))
        {
            throw new JsonException($"its run lengths are not those of {width}×{height} pixels");
        }

        List<int> ends = [];
        foreach (double length in lengths) ends.Add(ends.LastOrDefault() + (int)length);
        return ends;
    }

    // Within a column, the pixels between two crossings of the outline are inside.
    private List<int> TracePolygon(JsonElement polygon)
    {
        double[] numbers = ReadNumbers(polygon);
        if (numbers.Length % 2 != 0 || !numbers.All(number => Math.Abs(number) <= 2.0 * Math.Max(height, width)))
        {
            throw new JsonException($"its polygon is not a list x, y, x, y of places in {width}×{height} pixels");
        }

        (int X, int Y)[] corners = [.. numbers.Chunk(2).Select(static place => (Snap(Detail * place[0]), Snap(Detail * place[1])))];
        List<int> crossings = [];
        for (int at = 0; at < corners.Length; at++)
        {
            TraceEdge(corners[at], corners[(at + 1) % corners.Length], crossings);
            if (crossings.Count > MaxCrossings) throw new JsonException($"its outline is longer than {MaxCrossings} pixels");
        }

        crossings.Sort();
        return crossings;
    }

    private void TraceEdge((int X, int Y) from, (int X, int Y) to, List<int> crossings)
    {
        bool isFlat = Math.Abs(to.X - from.X) >= Math.Abs(to.Y - from.Y);
        if (isFlat ? from.X > to.X : from.Y > to.Y) (from, to) = (to, from);
        int steps = isFlat ? to.X - from.X : to.Y - from.Y;
        double slope = (double)(isFlat ? to.Y - from.Y : to.X - from.X) / steps;
        for (int step = 0; step < steps; step++)
        {
            (int X, int Y) here = Locate(step);
            (int X, int Y) next = Locate(step + 1);
            (int column, int within) = Math.DivRem(Math.Min(here.X, next.X), Detail);
            if (here.X == next.X || within != Middle || column >= width) continue;
            int row = Math.Clamp((Math.Min(here.Y, next.Y) + Middle) / Detail, 0, height);
            crossings.Add((column * height) + row);
        }

        (int X, int Y) Locate(int step) =>
            isFlat ? (from.X + step, Snap(from.Y + (slope * step))) : (Snap(from.X + (slope * step)), from.Y + step);
    }
}
