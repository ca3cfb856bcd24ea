using System.Runtime.CompilerServices;
using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Preprocessing.Images;

namespace Skein.Data.Segmentation;

/// <summary>Consecutive pixels of one slice of a mask that have the same value.</summary>
internal readonly record struct MaskRun(int Value, int Length);

/// <summary>The files of a mask, opened in the view of their image.</summary>
internal sealed class MaskFiles
{
    private const int MaxValues = 256;

    private readonly ImageVolume view, stored;
    private readonly ImageVolume[] files;
    private readonly bool followsHeader;

    // The image, if the mask has no positions of its own, and so follows the order of its frames.
    private readonly DicomVolume? frames;

    /// <exception cref="InvalidDataException">The mask is damaged, or has another size.</exception>
    public MaskFiles(MaskedImage image, ImageVolume view)
    {
        this.view = view;
        followsHeader = image.ChecksGeometry;
        // The mask of a DICOM slice has that file's rows and columns.
        stored = (view as TurnedVolume)?.Stored ?? view;
        files = Array.ConvertAll(image.Masks, file => file.OpenMask(stored));
        bool followsFrames = image is { Grid.KeepsScale: true, Image.Parts: null } && files is [{ Geometry: null }];
        if (followsFrames) frames = stored as DicomVolume;
        string expected = DescribeSize(stored, stored.Slices / files.Length);
        if (Array.Find(files, mask => DescribeSize(mask, mask.Slices) != expected) is not { } other) return;
        bool hasGaps = stored.Flaws.HasFlag(ScanFlaws.UnevenSlices);
        throw new InvalidDataException(
            $"the mask {other.Source!.Path} has {DescribeSize(other, other.Slices)} pixels, but {image.Image.Path} has {expected}: "
            + $"{(hasGaps ? "add the missing slices of the series" : "save it at the size of its image")}, or pass --skip-bad-rows");
    }

    /// <exception cref="InvalidDataException">The mask is damaged or lies outside its image, or its values are not classes.</exception>
    public MaskRun[] ReadRuns()
    {
        ImageVolume current = files[0];
        MaskPlacement? placement = followsHeader && files is [var only] ? MaskPlacement.Find(stored, only) : null;
        SliceReader<int> read = placement is null ? ReadStored : placement.ReadLabels;
        if (view != stored) read = view.Order.Turn(read, channels: 1);
        var labels = new int[view.Height * view.Width];
        List<MaskRun> runs = [];
        HashSet<int> values = [];
        for (int slice = 0; slice < view.Slices; slice++)
        {
            read(slice, labels);
            AddRuns(labels, runs, values);
            if (values.Count > MaxValues) throw MaskScan.RefuseValues(current.Source!);
        }

        return [.. runs];

        void ReadStored(int slice, Span<int> target)
        {
            current = files[slice / current.Slices];
            current.ReadLabels(frames?.FindFrame(slice) ?? (slice % current.Slices), target);
        }
    }

    /// <summary>Returns the first file that has a value.</summary>
    public ImageEntry FindFile(int value)
    {
        var labels = new int[stored.Height * stored.Width];
        foreach (ImageVolume file in files[..^1])
        {
            file.ReadLabels(0, labels);
            if (labels.Contains(value)) return file.Source!;
        }

        return files[^1].Source!;
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void AddRuns(ReadOnlySpan<int> labels, List<MaskRun> runs, HashSet<int> values)
    {
        while (!labels.IsEmpty && values.Count <= MaxValues)
        {
            var run = new MaskRun(labels[0], MaskLabels.MeasureRun(labels));
            runs.Add(run);
            values.Add(run.Value);
            labels = labels[run.Length..];
        }
    }

    private static string DescribeSize(ImageVolume volume, int slices) =>
        $"{volume.Width}×{volume.Height}{(slices > 1 ? $"×{slices}" : "")}";
}
