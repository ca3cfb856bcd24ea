using System.Buffers.Binary;
using System.Runtime.InteropServices;
using SkiaSharp;

namespace Skein.Data.Images;

/// <summary>
/// Reads PNG files with 16 bits a sample. Skia keeps only the high byte, which is black where a sensor fills just 8 to 12 of the bits.
/// </summary>
internal static unsafe class DeepPng
{
    private const int Header = 12, Depth = 24, ColorType = 25, Checksum = 29;
    private const byte Gray = 0, GrayAlpha = 4, ColorAlpha = 6;

    public static bool Is(ReadOnlySpan<byte> encoded) =>
        encoded is [0x89, (byte)'P', (byte)'N', (byte)'G', ..] && encoded.Length > Checksum + sizeof(uint) && encoded[Depth] == 16;

    public static int CountChannels(ReadOnlySpan<byte> png) => png[ColorType] is Gray or GrayAlpha ? 1 : 3;

    /// <summary>Returns the gray or RGB values of each pixel, in stored order.</summary>
    /// <inheritdoc cref="Read" path="/exception"/>
    public static float[] ReadValues(ReadOnlySpan<byte> png)
    {
        ushort[] samples = Read(png);
        int channels = CountChannels(png);
        var values = new float[samples.Length / 4 * channels];
        for (int from = 0, to = 0; to < values.Length; from += 4)
        {
            for (int channel = 0; channel < channels; channel++) values[to++] = samples[from + channel];
        }

        return values;
    }

    /// <summary>Returns red, green, blue and one unused value for each pixel, in stored order. Color has 11 significant bits.</summary>
    /// <exception cref="InvalidDataException">The image is damaged or too large.</exception>
    public static ushort[] Read(ReadOnlySpan<byte> png)
    {
        bool isGray = CountChannels(png) == 1;
        fixed (byte* bytes = isGray ? AsBytes(png) : png)
        {
            using SKCodec codec = ImageDecoder.Open(bytes, png.Length);
            var info = new SKImageInfo(
                codec.Info.Width, codec.Info.Height, isGray ? SKColorType.Rgba8888 : SKColorType.RgbaF16, SKAlphaType.Unpremul);
            var samples = new ushort[4 * info.Width * info.Height];
            Span<byte> decoded = MemoryMarshal.AsBytes(samples.AsSpan());
            ImageDecoder.Fill(codec, info, decoded);
            // Backwards, because a gray pixel grows from four bytes to eight in place.
            for (int i = samples.Length - 4, low = png[ColorType] == Gray ? 3 : 1; i >= 0; i -= 4)
            {
                Span<ushort> pixel = samples.AsSpan(i, 3);
                if (isGray) pixel.Fill((ushort)((decoded[i] << 8) | decoded[i + low]));
                else foreach (ref ushort value in pixel) value = (ushort)MathF.Round((float)BitConverter.UInt16BitsToHalf(value) * 65535);
                samples[i + 3] = 0;
            }

            return samples;
        }
    }

    /// <summary>Returns the CRC-32 of a chunk's type and data.</summary>
    public static uint ComputeChecksum(ReadOnlySpan<byte> chunk)
    {
        uint crc = uint.MaxValue;
        foreach (byte value in chunk)
        {
            crc ^= value;
            for (int bit = 0; bit < 8; bit++) crc = (crc >> 1) ^ ((crc & 1) * 0xEDB88320);
        }

        return ~crc;
    }

    // A 16-bit gray sample is stored and filtered exactly like two 8-bit channels, so Skia decodes it whole under another header.
    private static byte[] AsBytes(ReadOnlySpan<byte> png)
    {
        byte[] copy = png.ToArray();
        copy[Depth] = 8;
        copy[ColorType] = png[ColorType] == Gray ? GrayAlpha : ColorAlpha;
        BinaryPrimitives.WriteUInt32BigEndian(copy.AsSpan(Checksum), ComputeChecksum(copy.AsSpan(Header..Checksum)));
        return copy;
    }
}
