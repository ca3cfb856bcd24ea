using System.Numerics;

namespace Skein.Data.Images;

/// <summary>The frames of a DICOM file or series, which have one size. Rows and columns stay as they are stored.</summary>
internal sealed class DicomVolume(DicomFrame[] frames)
    : ImageVolume((frames.Length, frames[0].Header.Size.Height, frames[0].Header.Size.Width))
{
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

    public override void ReadValues(int slice, Span<float> values)
    {
        DicomFrame frame = frames[slice];
        frame.Format.Convert(frame.Bytes.Span, frame.Slope, frame.Intercept, values[..SliceLength]);
    }
}

/// <summary>One slice of a DICOM file.</summary>
internal sealed record DicomFrame(DicomHeader Header, DicomPixels Format, ReadOnlyMemory<byte> Bytes)
{
    public double Slope { get; } = Header.ReadDecimals(DicomTag.RescaleSlope, 1) is [not 0 and var slope] ? slope : 1;

    public double Intercept { get; } = Header.ReadDecimals(DicomTag.RescaleIntercept, 1)?[0] ?? 0;
}
