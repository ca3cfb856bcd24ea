using System.Buffers.Binary;
using SkiaSharp;

namespace Skein.Data.Images;

/// <summary>Reads the orientation from a PNG file's <c>eXIf</c> chunk, which Skia ignores.</summary>
internal static class PngOrientation
{
    private const int SignatureBytes = 8, ChunkOverhead = 12, EntryBytes = 12, OrientationTag = 0x0112;

    /// <summary>Returns the orientation; upright if the chunk is absent or damaged.</summary>
    public static SKEncodedOrigin Of(ReadOnlySpan<byte> png)
    {
        // A chunk has its length, its type, its data and a checksum.
        for (ReadOnlySpan<byte> rest = png[SignatureBytes..]; rest.Length >= ChunkOverhead;)
        {
            uint length = BinaryPrimitives.ReadUInt32BigEndian(rest);
            if (length > rest.Length - ChunkOverhead) break;
            if (rest[4..].StartsWith("eXIf"u8)) return InTiff(rest.Slice(8, (int)length));
            rest = rest[(ChunkOverhead + (int)length)..];
        }

        return SKEncodedOrigin.TopLeft;
    }

    private static SKEncodedOrigin InTiff(ReadOnlySpan<byte> tiff)
    {
        if (tiff.Length < 8) return SKEncodedOrigin.TopLeft;
        bool isLittle = tiff[0] == 'I';
        long directory = isLittle ? BinaryPrimitives.ReadUInt32LittleEndian(tiff[4..]) : BinaryPrimitives.ReadUInt32BigEndian(tiff[4..]);
        if (directory + 2 > tiff.Length) return SKEncodedOrigin.TopLeft;
        ReadOnlySpan<byte> entries = tiff[((int)directory + 2)..];
        for (int left = Short(tiff[(int)directory..]); left > 0 && entries.Length >= EntryBytes; left--, entries = entries[EntryBytes..])
        {
            if (Short(entries) == OrientationTag && Short(entries[8..]) is >= 1 and <= 8 and var value) return (SKEncodedOrigin)value;
        }

        return SKEncodedOrigin.TopLeft;

        int Short(ReadOnlySpan<byte> bytes) =>
            isLittle ? BinaryPrimitives.ReadUInt16LittleEndian(bytes) : BinaryPrimitives.ReadUInt16BigEndian(bytes);
    }
}
