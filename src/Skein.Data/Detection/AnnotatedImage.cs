using System.Numerics;
using Skein.Data.Images;
using Skein.Preprocessing.Images;

namespace Skein.Data.Detection;

/// <summary>An image with all of its objects.</summary>
/// <param name="Entry">The image.</param>
/// <param name="Header">Its size and orientation.</param>
/// <param name="Boxes">Its objects; empty if it has none.</param>
internal sealed record AnnotatedImage(ImageEntry Entry, ImageHeader Header, Box[] Boxes)
{
    /// <summary>The size in pixels to which its boxes refer.</summary>
    public (int Height, int Width) Size => Header.Size;

    /// <summary>The split that its folder, its annotation file or a list gives it; null if there is none.</summary>
    public RowRole? Split { get; init; }

    /// <summary>The result of decoding it once; null before that.</summary>
    public ScannedImage? Scanned { get; private init; }

    public static bool HasObjects(AnnotatedImage[] images) => images.Any(static image => image.Boxes.Any(static box => !box.IsCrowd));

    /// <summary>Returns the rules that sort annotated images into splits.</summary>
    public static SplitSources<AnnotatedImage> CreateSources(Action<Notice> notify) => new(
        static image => image.Split ?? RowRole.Training,
        static images => SplitNames.Describe(images[0].Entry.Path, images.Length, "image"),
        notify)
    {
        FindDefect = static images => HasObjects(images) ? null : "its split has no boxes",
    };

    /// <summary>Sorts a job's images, and those of its test data or null, into splits.</summary>
    public static SplitSides<AnnotatedImage> ChooseSplits(
        AnnotatedImage[] all, AnnotatedImage[]? testData, ImageTask task, Action<Notice> notify)
    {
        SplitSources<AnnotatedImage> sources = CreateSources(notify);
        if (task.Rules.SharesHoldOut) sources = sources with { PlaceOf = static image => ImageSplits.FullPath(image.Entry.Path) };
        // A federation's site may have seen no object at all, and its held-out images still show false boxes.
        if (!HasObjects(all)) sources = sources with { FindDefect = static _ => null };
        return sources.Choose(all, testData, task.ValidationSplit);
    }

    /// <summary>Describes the annotations, for ranks to compare.</summary>
    public static string Describe(AnnotatedImage[] images)
    {
        uint checksum = 0;
        foreach (Box box in images.SelectMany(static image => image.Boxes))
        {
            ReadOnlySpan<float> edges = [box.Left, box.Top, box.Right, box.Bottom];
            foreach (char letter in box.Label) checksum = BitOperations.Crc32C(checksum, letter);
            foreach (float edge in edges) checksum = BitOperations.Crc32C(checksum, BitConverter.SingleToUInt32Bits(edge));
        }

        return $"{images.Length:N0} images with the boxes' checksum {checksum:x8}";
    }

    /// <summary>Returns the images that a scan can decode, each with its result.</summary>
    public static AnnotatedImage[] Scan(AnnotatedImage[] images, ImageScan scan, List<Notice> notices)
    {
        var decoded = scan.Run(Array.ConvertAll(images, static image => image.Entry), notices).ToDictionary(static image => image.Entry);
        return [.. from image in images where decoded.ContainsKey(image.Entry) select image with { Scanned = decoded[image.Entry] }];
    }

    /// <summary>Returns the view in which a detector with this input sees it.</summary>
    public VoxelOrder ChooseView(ImageShape input) => Header.ChooseView(input.TurnsScans);

    /// <summary>Returns its boxes in fractions of a network's input.</summary>
    public Box[] PlaceBoxes(ImageShape input)
    {
        ScanTransform transform = input.Canvas.Plan(ChooseView(input));
        return Array.ConvertAll(Boxes, box => box.WithEdges(transform.ToCanvas(box.ToEdges())));
    }

    /// <summary>Writes its pixels [height, width, 3], from memory or by decoding its file.</summary>
    public void Read(ImageShape shape, Span<byte> pixels)
    {
        if (Scanned is null) Entry.Decode(shape, pixels);
        else Scanned.Read(shape, pixels);
    }
}
