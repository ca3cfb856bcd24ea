using System.Buffers.Binary;
using System.Runtime.CompilerServices;
using Skein.Data.Images.Volumes.Codecs;

namespace Skein.Data.Images.Volumes;

/// <summary>The layout of a DICOM frame's uncompressed, little-endian samples (PS3.3, C.7.6.3).</summary>
/// <param name="Photometric">The meaning of the samples.</param>
/// <param name="SampleBytes">1, 2 or 4.</param>
/// <param name="Bits">The bits of a sample that hold its value. The others may hold an overlay.</param>
/// <param name="HighBit">The highest of them.</param>
/// <param name="IsSigned">Whether they are in two's complement.</param>
/// <param name="IsPlanar">Whether each color is stored as a whole plane.</param>
internal sealed record DicomPixels(string Photometric, int SampleBytes, int Bits, int HighBit, bool IsSigned, bool IsPlanar)
{
    public const string Rgb = "RGB", Ybr = "YBR_FULL", HalvedYbr = "YBR_FULL_422";

    private const string Inverted = "MONOCHROME1", Gray = "MONOCHROME2";

    public int Channels => Photometric is Inverted or Gray ? 1 : 3;

    public int PixelBytes => Photometric == HalvedYbr ? 2 : Channels * SampleBytes;

    /// <param name="header">The file's header.</param>
    /// <param name="codec">The codec that produces the samples, or null if they are uncompressed.</param>
    /// <exception cref="InvalidDataException">The layout is invalid or unsupported.</exception>
    public static DicomPixels Describe(DicomHeader header, DicomCodec? codec)
    {
        string photometric = header.ReadText(DicomTag.PhotometricInterpretation);
        if (photometric == "PALETTE COLOR")
        {
            throw new InvalidDataException("its pixels are PALETTE COLOR: convert it with GDCM's `gdcmconv --raw --apply-lut IN OUT`");
        }

        if (codec is not null) photometric = codec.DescribeColors(photometric);
        if (photometric is not (Inverted or Gray or Rgb or Ybr or HalvedYbr)) throw DicomHeader.Invalid(DicomTag.PhotometricInterpretation);
        if (header.Has(DicomTag.LutDescriptor)) throw new InvalidDataException("its values need a Modality LUT: export it as a 16-bit PNG");
        int allocated = header.ReadInteger(DicomTag.BitsAllocated);
        int bits = header.ReadInteger(DicomTag.BitsStored, allocated);
        var format = new DicomPixels(
            photometric, allocated / 8, bits, HighBit: Math.Max(bits - 1, header.ReadInteger(DicomTag.HighBit, 0)),
            IsSigned: header.ReadInteger(DicomTag.PixelRepresentation, 0) == 1,
            IsPlanar: codec is null && header.ReadInteger(DicomTag.PlanarConfiguration, 0) == 1);
        if (allocated is not (8 or 16 or 32) || (allocated > 8 && photometric is Ybr or HalvedYbr))
        {
            throw new InvalidDataException($"it has {allocated}-bit {photometric} samples, which Skein does not read: export it as a PNG");
        }

        if (bits < 1 || format.HighBit >= allocated) throw DicomHeader.Invalid(DicomTag.BitsStored);
        if (header.ReadInteger(DicomTag.SamplesPerPixel, 1) != format.Channels) throw DicomHeader.Invalid(DicomTag.SamplesPerPixel);
        if (photometric == HalvedYbr && header.Size.Width % 2 != 0) throw DicomHeader.Invalid(DicomTag.Columns);
        return format;
    }

    /// <summary>Writes a frame's gray or RGB values. MONOCHROME1 is inverted within its bits, so that higher is always brighter.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Convert(ReadOnlySpan<byte> frame, double slope, double intercept, Span<float> values)
    {
        if (Channels > 1)
        {
            ConvertColors(frame, values);
            return;
        }

        bool isInverted = Photometric == Inverted;
        long extremes = IsSigned ? -1 : (1L << Bits) - 1;
        for (int at = 0; at < values.Length; at++)
        {
            long sample = ReadSample(frame, at);
            values[at] = (float)(((isInverted ? extremes - sample : sample) * slope) + intercept);
        }
    }

    private static void ConvertToRgb(Span<float> color)
    {
        float luma = color[0];
        float blue = color[1] - 128;
        float red = color[2] - 128;
        color[0] = luma + (1.402f * red);
        color[1] = luma - (0.344136f * blue) - (0.714136f * red);
        color[2] = luma + (1.772f * blue);
        foreach (ref float value in color) value = Math.Clamp(MathF.Floor(value + 0.5f), 0, byte.MaxValue);
    }

    private void ConvertColors(ReadOnlySpan<byte> frame, Span<float> values)
    {
        int pixels = values.Length / 3;
        bool isHalved = Photometric == HalvedYbr;
        bool isRgb = Photometric == Rgb;
        for (int pixel = 0; pixel < pixels; pixel++)
        {
            Span<float> color = values.Slice(3 * pixel, 3);
            for (int channel = 0; channel < 3; channel++) color[channel] = ReadSample(frame, Locate(pixel, channel));
            if (!isRgb) ConvertToRgb(color);
        }

        int Locate(int pixel, int channel)
        {
            // Two pixels share their chroma: Y Y Cb Cr.
            if (isHalved) return (pixel / 2 * 4) + (channel == 0 ? pixel % 2 : channel + 1);
            return IsPlanar ? (channel * pixels) + pixel : (3 * pixel) + channel;
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private long ReadSample(ReadOnlySpan<byte> frame, int index)
    {
        long word = SampleBytes switch
        {
            1 => frame[index],
            2 => BinaryPrimitives.ReadUInt16LittleEndian(frame[(2 * index)..]),
            _ => BinaryPrimitives.ReadUInt32LittleEndian(frame[(4 * index)..]),
        };
        word <<= 63 - HighBit;
        return IsSigned ? word >> (64 - Bits) : word >>> (64 - Bits);
    }
}
