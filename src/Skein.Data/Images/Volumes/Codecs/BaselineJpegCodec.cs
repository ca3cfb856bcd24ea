namespace Skein.Data.Images.Volumes.Codecs;

/// <summary>Decodes lossy 8-bit JPEG frames with Skia.</summary>
internal sealed class BaselineJpegCodec : DicomCodec
{
    protected override string Name => "JPEG";

    protected override int SignatureBytes => 2;

    // Adobe's marker tells a JPEG decoder that the components are red, green and blue.
    private static ReadOnlySpan<byte> RgbMarker => [0xFF, 0xEE, 0, 14, 0x41, 0x64, 0x6F, 0x62, 0x65, 0, 100, 0, 0, 0, 0, 0];

    public override string DescribeColors(string stored) => stored is DicomPixels.Ybr or DicomPixels.HalvedYbr ? DicomPixels.Rgb : stored;

    protected override byte[] Decode(byte[] frame, DicomHeader header, DicomPixels format)
    {
        var shape = new ImageShape(header.Size.Height, header.Size.Width, format.Channels);
        bool fits = format.SampleBytes == 1 && frame is [0xFF, 0xD8, ..] && ImageDecoder.Measure(frame) == (shape.Height, shape.Width);
        if (!fits) throw new InvalidDataException("it does not match the DICOM header");

        bool isRgb = header.ReadText(DicomTag.PhotometricInterpretation) == DicomPixels.Rgb;
        byte[] jpeg = isRgb ? [.. frame.AsSpan(0, 2), .. RgbMarker, .. frame.AsSpan(2)] : frame;
        var samples = new byte[shape.Length];
        ImageDecoder.Decode(jpeg, shape, samples);
        return samples;
    }
}
