using System.Numerics;
using Skein.Preprocessing.Images;

namespace Skein.Data.Images.Volumes;

/// <summary>The frames of a DICOM file or series, which have one size, with rows and columns as they are stored.</summary>
internal sealed class DicomVolume(DicomFrame[] frames)
    : ImageVolume((frames.Length, frames[0].Header.Size.Height, frames[0].Header.Size.Width))
{
    // One missing slice doubles a step.
    private const float UnevenStep = 1.5f;

    public override int Channels => frames[0].Format.Channels;

    public override ValueScale Scale { get; } = frames[0] switch
    {
        { Format: { Bits: 8, IsSigned: false }, Slope: 1, Intercept: 0 } => ValueScale.Shades,
        var frame => frame.Header.ReadText(DicomTag.Modality) == "CT" ? ValueScale.Hounsfield : ValueScale.Arbitrary,
    };

    public override VolumeGeometry? Geometry
    {
        get
        {
            DicomHeader header = frames[0].Header;
            if (header.Position is not { } first || frames[^1].Header.Position is not { } last) return null;
            double[] spacing = header.ReadDecimals(DicomTag.PixelSpacing, 2) ?? [1, 1];
            Vector3[] steps = header.Directions;
            steps[0] *= (float)spacing[1];
            steps[1] *= (float)spacing[0];
            if (first != last) steps[2] = (last - first) / (Slices - 1);
            return new(steps, (first + last + (steps[0] * (Width - 1)) + (steps[1] * (Height - 1))) / 2);
        }
    }

    public override Vector2 Spacing =>
        Geometry is { } geometry && frames[0].Header.ReadDecimals(DicomTag.PixelSpacing, 2) is not null ? geometry.Spacing : default;

    public override ScanFlaws Flaws =>
        (IsUneven() ? ScanFlaws.UnevenSlices : 0) | (TurnFrames(frames[0].Header, Slices).IsStored ? 0 : ScanFlaws.Unturned);

    /// <summary>Whether its frames follow time, and not an axis of the patient.</summary>
    public bool IsClip => Slices > 1 && frames[0].Header.Position == frames[^1].Header.Position;

    /// <summary>Whether a step is much longer than those beside it. A protocol that changes its thickness has no such step.</summary>
    public bool LacksSlices
    {
        get
        {
            float[] steps = MeasureSteps();
            // Two steps cannot show which is the usual one.
            return steps.Length > 2 && Enumerable.Range(0, steps.Length).Any(IsGap);

            bool IsGap(int at)
            {
                float beside = Math.Max(steps.ElementAtOrDefault(at - 1), steps.ElementAtOrDefault(at + 1));
                return beside > 0 && steps[at] > UnevenStep * beside;
            }
        }
    }

    /// <summary>Returns the standard view of frames within their own plane.</summary>
    public static VoxelOrder TurnFrames(DicomHeader header, int count) =>
        new VolumeGeometry(header.Directions, Center: default).TurnFrames([header.Size.Width, header.Size.Height, count]);

    /// <summary>Returns that view given a file's header. Enhanced DICOM stores the orientation with each frame.</summary>
    public static VoxelOrder TurnFirstFrame(DicomHeader file) => TurnFrames(file.Frames.FirstOrDefault(file), count: 1);

    /// <summary>Returns the index that a slice has among the frames of its file.</summary>
    public int FindFrame(int slice) => frames[slice].Index;

    public override ImageVolume Reslice(SlicePlane plane)
    {
        // The frames of a clip follow time, and not an axis of the patient.
        VoxelOrder order = frames[0].Header.Position != frames[^1].Header.Position && Geometry is { } geometry
            ? geometry.ChooseView([Width, Height, Slices], plane)
            : TurnFrames(frames[0].Header, Slices);
        return order.IsStored ? this : new TurnedVolume(this, order) { Source = Source };
    }

    public override void ReadValues(int slice, Span<float> values)
    {
        DicomFrame frame = frames[slice];
        frame.Format.Convert(frame.Bytes.Span, frame.Slope, frame.Intercept, values[..SliceLength]);
    }

    private bool IsUneven() => MeasureSteps() is [_, ..] steps && steps.Max() > UnevenStep * steps.Min();

    private float[] MeasureSteps()
    {
        Vector3[] positions = [.. frames.Select(static frame => frame.Header.Position).OfType<Vector3>()];
        return [.. positions.Zip(positions.Skip(1), Vector3.Distance)];
    }
}

/// <summary>One slice of a DICOM file.</summary>
internal sealed record DicomFrame(DicomHeader Header, DicomPixels Format, ReadOnlyMemory<byte> Bytes)
{
    /// <summary>Its place in its file, from 0.</summary>
    public int Index { get; init; }

    public double Slope { get; } = Header.ReadDecimals(DicomTag.RescaleSlope, 1) is [not 0 and var slope] ? slope : 1;

    public double Intercept { get; } = Header.ReadDecimals(DicomTag.RescaleIntercept, 1)?[0] ?? 0;
}
