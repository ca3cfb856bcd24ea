using Sdcb.SimdCodecs.Jpeg2000;

namespace Skein.Data.Images.Volumes.Codecs;

/// <summary>Decodes JPEG 2000 with Sdcb.SimdCodecs, which is managed code.</summary>
/// <param name="isLossy">Whether the transfer syntax allows lossy frames.</param>
internal sealed class Jpeg2000Codec(bool isLossy) : DicomCodec
{
    protected override string Name => "JPEG 2000";

    protected override int SignatureBytes => 6;

    // The decoder undoes JPEG 2000's own color transforms.
    public override string DescribeColors(string stored) =>
        stored is "YBR_RCT" or "YBR_ICT" ? DicomPixels.Rgb : base.DescribeColors(stored);

    protected override byte[] Decode(byte[] frame, DicomHeader header, DicomPixels format)
    {
        var stream = Jpeg2000Stream.Parse(frame);
        Jpeg2000Layout layout = stream.ReadLayout();
        layout.Samples.Check(header, format);
        if (layout.TransformsColors && format.Photometric == DicomPixels.Ybr)
        {
            throw new NotSupportedException("both it and the DICOM header declare a color transform, so its colors are ambiguous");
        }

        layout.CheckLimits();
        stream.CheckPackets(layout.MaxPackets);
        ushort[] samples = DecodeUnsigned(stream.WriteUnsigned());
        RestoreRange(samples, layout, format);
        return CodedSamples.Pack(samples, format);
    }

    private static ushort[] DecodeUnsigned(byte[] stream)
    {
        try
        {
            return Jpeg2000Decoder.Decode(stream).Samples;
        }
        catch (Exception error) when (error.GetBaseException() is not (NotSupportedException or OutOfMemoryException))
        {
            // Damage also surfaces as an index out of range or an overflow, on any of the decoder's threads.
            throw new InvalidDataException("its coded data is invalid", error);
        }
    }

    private void RestoreRange(Span<ushort> samples, Jpeg2000Layout layout, DicomPixels format)
    {
        int levelShift = layout.IsSigned ? 1 << (layout.Samples.Bits - 1) : 0;
        int unused = 32 - layout.Samples.Bits;
        int lowest = format.IsSigned ? -(1 << format.HighBit) : 0;
        int highest = lowest + (2 << format.HighBit) - 1;

        // A lossy value may overshoot the stored bits, and would then wrap from white to black.
        bool clamps = isLossy && layout.IsSigned == format.IsSigned;
        foreach (ref ushort sample in samples)
        {
            // If the frame and the DICOM header disagree about the sign, the header decides, as in pydicom.
            int bits = (sample - levelShift) << unused;
            int value = format.IsSigned ? bits >> unused : bits >>> unused;
            sample = (ushort)(clamps ? Math.Clamp(value, lowest, highest) : value);
        }
    }
}
