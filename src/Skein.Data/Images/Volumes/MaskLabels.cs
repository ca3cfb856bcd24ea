using System.Buffers.Binary;
using System.IO.Compression;
using Skein.Preprocessing.Images;

namespace Skein.Data.Images.Volumes;

/// <summary>The label of a mask's pixel is its gray value, or else <see cref="Color"/> with its red, green and blue bytes.</summary>
internal static class MaskLabels
{
    public const int Color = 1 << 24;

    // A writer that scales floats into integers changes whole numbers slightly.
    private const float Tolerance = 0.02f;
    private const byte GrayType = 0, ColorType = 2;

    /// <summary>Returns the label of a pixel's one or three values; null if they are none.</summary>
    public static int? ToLabel(ReadOnlySpan<float> pixel)
    {
        if (pixel is [var red, var green, var blue] && (red != green || green != blue))
        {
            bool areBytes = Math.Max(red, Math.Max(green, blue)) <= byte.MaxValue;
            return areBytes ? Color | ((int)red << 16) | ((int)green << 8) | (int)blue : null;
        }

        float whole = MathF.Round(pixel[0]);
        return whole is >= 0 and <= ushort.MaxValue && Math.Abs(pixel[0] - whole) <= Tolerance ? (int)whole : null;
    }

    /// <summary>Returns the number of values at the start that equal the first.</summary>
    public static int MeasureRun(ReadOnlySpan<int> values) => values.IndexOfAnyExcept(values[0]) is > 0 and var end ? end : values.Length;

    /// <summary>Returns a PNG file in 8-bit gray, 16-bit gray or color, as its labels need. Skia cannot write the second.</summary>
    public static byte[] EncodePng(ReadOnlySpan<int> labels, int height, int width)
    {
        labels = labels[..(height * width)];
        bool hasColors = labels.ContainsAnyExceptInRange(0, ushort.MaxValue);
        int pixelBytes = hasColors ? RgbaPixels.Rgb : CountGrayBytes(labels);
        byte depth = pixelBytes == sizeof(ushort) ? (byte)16 : (byte)8;
        return
        [
            0x89, .. "PNG\r\n\u001a\n"u8,
            .. ToChunk([.. "IHDR"u8, .. ToBytes(width), .. ToBytes(height), depth, hasColors ? ColorType : GrayType, 0, 0, 0]),
            .. ToChunk([.. "IDAT"u8, .. CompressRows(labels, width, pixelBytes)]),
            .. ToChunk([.. "IEND"u8]),
        ];
    }

    /// <summary>Returns the bytes that the largest of some gray labels needs.</summary>
    public static int CountGrayBytes(ReadOnlySpan<int> labels) => labels.ContainsAnyExceptInRange(0, byte.MaxValue) ? 2 : 1;

    private static byte[] CompressRows(ReadOnlySpan<int> labels, int width, int pixelBytes)
    {
        using var compressed = new MemoryStream();
        using (var deflating = new ZLibStream(compressed, CompressionLevel.Optimal))
        {
            // A row begins with its filter, which is none.
            var row = new byte[1 + (width * pixelBytes)];
            for (int start = 0; start < labels.Length; start += width)
            {
                int written = 1;
                foreach (int label in labels.Slice(start, width))
                {
                    int value = pixelBytes == RgbaPixels.Rgb && label < Color ? label * 0x010101 : label;
                    for (int shift = 8 * (pixelBytes - 1); shift >= 0; shift -= 8) row[written++] = (byte)(value >> shift);
                }

                deflating.Write(row);
            }
        }

        return compressed.ToArray();
    }

    private static byte[] ToChunk(byte[] typed) =>
        [.. ToBytes(typed.Length - sizeof(int)), .. typed, .. ToBytes((int)DeepPng.ComputeChecksum(typed))];

    private static byte[] ToBytes(int value)
    {
        var bytes = new byte[sizeof(int)];
        BinaryPrimitives.WriteInt32BigEndian(bytes, value);
        return bytes;
    }
}
