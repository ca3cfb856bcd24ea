using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Images;
using Skein.Data.Images.Cases;
using Skein.Data.Images.Volumes;

namespace Skein.Data.Segmentation;

/// <summary>Draws one slice of each of the best and the worst scored images, for the report.</summary>
internal sealed class MaskGallery(SegmentationPredictor predictor, SegmenterSpec spec)
{
    private const int MaxOfKind = 4, LongerSide = 256, JpegQuality = 70, Digits = 3;

    // Enough for a subfolder and a file, without the rest of the user's path.
    private const int NameParts = 2;

    private static readonly JsonSerializerOptions Json = new() { PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower };

    /// <summary>Returns the data of the report's cards, given each image's result. Collective.</summary>
    public JsonObject Draw(MaskedImage[] images, MaskOverlap[] results, ReadingGroup peers)
    {
        // An image that is rightly left empty has a perfect score, but nothing to show.
        int[] ranked = [.. Enumerable.Range(0, images.Length).Where(at => results[at].ByClass.Any()).OrderBy(at => results[at].Dice)];
        ranked = peers.Together(() => Array.FindAll(ranked, at => !ArchiveExport.MayShowText(images[at].Image)));
        int[] worst = ranked[..Math.Min(MaxOfKind, (ranked.Length + 1) / 2)];
        int[] chosen = [.. worst, .. ranked.Skip(worst.Length).Reverse().Take(MaxOfKind)];
        ShownMask[] local = peers.Together(
            () => Array.ConvertAll(peers.ShareOf(chosen), at => Show(images[at], results[at].Dice, showsErrors: worst.Contains(at))));
        ShownMask[][] ofRanks = peers.AllGather(local);
        ShownMask[] shown = [.. ofRanks.SelectMany(static ofRank => ofRank)];
        var charts = new { spec.Classes.Labels, Worst = shown[..worst.Length], Best = shown[worst.Length..] };
        return JsonSerializer.SerializeToNode(new { Segmentation = charts }, Json)!.AsObject();
    }

    /// <summary>Returns a slice of a mask at another size, as pairs of a class and the length of its run.</summary>
    private static byte[] EncodeRuns(ReadOnlySpan<byte> slice, ImageVolume volume, ImageShape shape)
    {
        List<byte> runs = [];
        for (int at = 0; at < shape.Height * shape.Width; at++)
        {
            (int y, int x) = Math.DivRem(at, shape.Width);
            int row = (int)((y + 0.5) * volume.Height / shape.Height);
            byte label = slice[(row * volume.Width) + (int)((x + 0.5) * volume.Width / shape.Width)];
            if (runs is [.., var last, < byte.MaxValue] && last == label) runs[^1]++;
            else runs.AddRange([label, 1]);
        }

        return [.. runs];
    }

    private ShownMask Show(MaskedImage image, double dice, bool showsErrors) =>
        CaseReader.Read(image, reader => Show(image, reader, dice, showsErrors));

    private ShownMask Show(MaskedImage image, CaseReader reader, double dice, bool showsErrors)
    {
        byte[] truth = reader.ReadClasses(spec.Classes);
        byte[] predicted = predictor.Segment(reader);
        ImageVolume volume = reader.Volume;
        int area = volume.Height * volume.Width;
        int slice = Enumerable.Range(0, volume.Slices).MaxBy(CountNotable);

        double scale = Math.Min(1, (double)LongerSide / Math.Max(volume.Height, volume.Width));
        ImageShape shape = spec.Input.Shape with { Height = Shrink(volume.Height), Width = Shrink(volume.Width) };
        var pixels = new byte[shape.Length];
        volume.Decode(slice, shape, pixels);
        return new()
        {
            Name = string.Join('/', image.Image.Path.Split('/', Path.DirectorySeparatorChar).TakeLast(NameParts)),
            Dice = Math.Round(dice, Digits),
            Slice = slice,
            Slices = volume.Slices,
            Height = shape.Height,
            Width = shape.Width,
            Jpeg = Thumbnail.Encode(pixels, shape, LongerSide, JpegQuality),
            Truth = EncodeRuns(truth.AsSpan(slice * area, area), volume, shape),
            Predicted = EncodeRuns(predicted.AsSpan(slice * area, area), volume, shape),
        };

        int Shrink(int side) => Math.Max(1, (int)Math.Round(side * scale));

        (int Wrong, int Marked) CountNotable(int candidate)
        {
            int wrong = 0;
            int marked = 0;
            for (int at = candidate * area; at < (candidate + 1) * area; at++)
            {
                if (truth[at] == MaskClasses.Ignored) continue;
                if (showsErrors && truth[at] != predicted[at]) wrong++;
                if (truth[at] > 0) marked++;
            }

            return (wrong, marked);
        }
    }

    private sealed record ShownMask
    {
        public required string Name { get; init; }
        public required double Dice { get; init; }
        public required int Slice { get; init; }
        public required int Slices { get; init; }
        public required int Height { get; init; }
        public required int Width { get; init; }
        public required byte[] Jpeg { get; init; }
        public required byte[] Truth { get; init; }
        public required byte[] Predicted { get; init; }
    }
}
