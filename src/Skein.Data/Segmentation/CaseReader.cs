using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Preprocessing.Images;

namespace Skein.Data.Segmentation;

/// <summary>
/// Reads one image and its mask in a segmenter's view. Each file is opened at most once, and not at all for results that the
/// <see cref="VolumeCache"/> has. Members throw <see cref="InvalidDataException"/> for a bad file. Not thread-safe.
/// </summary>
internal sealed class CaseReader
{
    // The true and the predicted class.
    private const int ClassBytes = 2;

    private readonly MaskedImage image;
    private readonly VolumeSize size;
    private readonly VolumeCache cache;
    private SlicePlane? plane;
    private VolumeOutline? outline;

    private CaseReader(MaskedImage image, VolumeSize size)
    {
        this.image = image;
        this.size = size;
        cache = new(size, [image.Image, .. image.Masks]);
    }

    /// <summary>The memory that is reserved for it.</summary>
    public long Bytes { get; private init; }

    public ImageVolume Volume => field ??= OpenView();

    public MaskFiles Mask => field ??= new(image, Volume);

    public VolumeOutline Outline => outline ??= cache.Get(Name("outline"), () => VolumeOutline.Of(Volume));

    public MaskRun[] Runs => field ??= cache.GetArray(Name("mask"), () => Mask.ReadRuns());

    private ImageVolume Stored => field ??= image.Image.OpenVolume();

    /// <summary>Reads a case within the <see cref="VolumeBudget"/>. The result should not hold its voxels.</summary>
    public static T Read<T>(MaskedImage image, Func<CaseReader, T> read)
    {
        var size = VolumeSize.Measure(image.Image);
        long maskBytes = image.Masks is [var only] ? VolumeSize.Measure(only).Bytes : 0;
        long bytes = size.Bytes + Math.Max(maskBytes, ClassBytes * size.Voxels);
        return VolumeBudget.Shared.Run(bytes, () => read(new(image, size) { Bytes = bytes }));
    }

    /// <summary>Returns the statistics of the <see cref="MaskScan.Preview"/>, under the pixel range of an input.</summary>
    public ImageStatistics MeasurePreview(ImageShape input) => cache.Get(Name($"preview {input.Mapping}"), () =>
    {
        // The check of a fixed range follows, and would otherwise open the scan again.
        if (cache.IsUsed && input.Range is { IsRelative: false }) ValueSummary.OfDeep(new(size, image.Image), () => Stored);
        ImageStatistics[] all = [.. Volume.Modalities.Select(Measure)];
        long hash = all.Aggregate(0L, static (sum, next) => long.RotateLeft(sum, 1) ^ next.Hash);
        return all[0] with { Hash = hash };

        ImageStatistics Measure(ImageVolume modality, int at)
        {
            ImageShape shape = input with { Range = SliceStack.ChooseRange(input.Range, at) };
            byte[] preview = MaskScan.DecodePreview(modality, shape);
            return ScannedImage.Of(image.Image, preview, MaskScan.Preview, keep: false).Statistics;
        }
    });

    /// <summary>Refuses an image without its <see cref="MaskedImage.Modalities"/>.</summary>
    public void CheckModalities() => image.Modalities?.CheckCount(Outline.Modalities, image.Image);

    /// <inheritdoc cref="SegmenterSpec.Decode"/>
    public byte[] Decode(SegmenterSpec spec)
    {
        ImageShape input = spec.Input.Shape;
        spec.Modalities.CheckCount(Outline.Modalities, image.Image);
        Letterbox box = spec.Plan(Outline).Box;
        return cache.GetArray(Name($"pixels {box.Content} {box.Canvas} {input.Channels} {input.Mapping}"), () => spec.Decode(Volume));
    }

    /// <summary>Returns the class of each pixel: [slices, height, width].</summary>
    public byte[] ReadClasses(MaskClasses classes)
    {
        int area = Outline.Size.Height * Outline.Size.Width;
        var indices = new byte[checked(Outline.Slices * area)];
        ReadOnlySpan<MaskRun> rest = Runs;
        for (int start = 0; start < indices.Length; start += area)
        {
            int count = 0;
            for (int covered = 0; covered < area; count++) covered += rest[count].Length;
            classes.Encode(rest[..count], indices.AsSpan(start, area), value => Mask.FindFile(value).Path);
            rest = rest[count..];
        }

        return indices;
    }

    private ImageVolume OpenView()
    {
        ImageVolume view = Stored is DicomVolume && !image.Grid.KeepsScale ? Stored : Stored.Reslice(image.Grid.Plane);
        if (!image.ChecksGeometry) return view;
        if (Stored is DicomVolume { LacksSlices: true })
        {
            throw new InvalidDataException(
                $"slices are missing from {image.Image.Path}, so the model would take distant ones for neighbors: export the whole "
                + "series, or pass --skip-bad-rows");
        }

        if (!SlicePlanes.Differ(view.Plane, image.Grid.Plane)) return view;
        throw new InvalidDataException(
            $"{image.Image.Path} lies in another plane than this model's own, so the model would miss its objects: convert it to NIfTI, "
            + "which is resliced, or pass --skip-bad-rows");
    }

    // Training reads volumes in their own planes before it knows the model's, and those entries must serve the model too.
    private string Name(string result)
    {
        bool turnsDicom = image.Grid.KeepsScale;
        plane ??= image.Grid.Plane != SlicePlane.None ? image.Grid.Plane : cache.Get($"plane {turnsDicom}", () => Volume.Plane);
        return $"{plane} {turnsDicom} {image.ChecksGeometry} {result}";
    }
}
