using System.Buffers.Binary;

namespace Skein.Preprocessing.Video;

/// <summary>
/// Finds the frames that an AVI or ASF file records but lacks. ffmpeg passes over zeros in these containers without an error, and a power
/// cut or an unfinished download leaves zeros.
/// </summary>
/// <remarks>
/// The evidence is the container's structure. The last frame's time would be a guess, because an intact clip may hold its last picture
/// for long, or have longer audio.
/// </remarks>
internal static class RecordedLength
{
    private const int ChunkHeaderBytes = 8, ListHeaderBytes = 12, ScanBytes = 1 << 16;

    private static ReadOnlySpan<byte> AsfSignature => [0x30, 0x26, 0xB2, 0x75, 0x8E, 0x66, 0xCF, 0x11];

    /// <summary>Describes what a file lacks; null if it is complete, records no length or has another format.</summary>
    public static string? FindShortfall(Stream file)
    {
        Span<byte> start = stackalloc byte[24];
        if (!TryRead(file, 0, start)) return null;
        if (start.StartsWith(AsfSignature)) return CheckAsf(file, BinaryPrimitives.ReadInt64LittleEndian(start[16..]));
        bool isAvi = start.StartsWith("RIFF"u8) && start[8..].StartsWith("AVI "u8);

        // A writer that cannot seek leaves a placeholder in every length.
        return isAvi && BinaryPrimitives.ReadUInt32LittleEndian(start[4..]) != uint.MaxValue ? CheckAvi(file) : null;
    }

    // The data object follows the header object, and consists of packets of one size.
    private static string? CheckAsf(Stream file, long dataStart)
    {
        const int DataHeaderBytes = 50, SizeOffset = 16, PacketsOffset = 40;
        Span<byte> header = stackalloc byte[DataHeaderBytes];
        if (!TryRead(file, dataStart, header)) return null;
        long bytes = BinaryPrimitives.ReadInt64LittleEndian(header[SizeOffset..]) - DataHeaderBytes;
        long packets = BinaryPrimitives.ReadInt64LittleEndian(header[PacketsOffset..]);
        if (bytes <= 0 || packets <= 0 || bytes % packets != 0) return null;

        long lastPacket = dataStart + DataHeaderBytes + bytes - (bytes / packets);
        Span<byte> packetStart = stackalloc byte[16];
        bool isPresent = TryRead(file, lastPacket, packetStart) && packetStart.ContainsAnyExcept((byte)0);
        return isPresent ? null : $"it lacks the last of the {packets:N0} packets that its header records";
    }

    // Some cameras miscount their frames, and others pad with zeros, so only both signs together are damage.
    private static string? CheckAvi(Stream file)
    {
        Span<byte> header = stackalloc byte[ChunkHeaderBytes];
        long position = 0, recorded = 0, present = 0;
        bool hasGap = false;
        while (TryRead(file, position, header))
        {
            ReadOnlySpan<byte> name = header[..4];
            long size = BinaryPrimitives.ReadUInt32LittleEndian(header[4..]);
            long end = position + ChunkHeaderBytes + size;
            if (name[0] == 0)
            {
                hasGap = true;
                position = SkipZeros(file, position);
                continue;
            }

            if (name.ContainsAnyExceptInRange((byte)' ', (byte)'~')) break;
            if (name.SequenceEqual("RIFF"u8) && end > file.Length) hasGap = true;
            if (name.SequenceEqual("strh"u8) && recorded == 0) recorded = ReadVideoFrames(file, position + ChunkHeaderBytes);
            if (IsFrame(name) && end <= file.Length) present++;
            bool isList = name.SequenceEqual("RIFF"u8) || name.SequenceEqual("LIST"u8);
            position = isList ? position + ListHeaderBytes : end + (size % 2);
        }

        return hasGap && present < recorded ? $"it ends after {present:N0} of the {recorded:N0} frames that its header records" : null;
    }

    // A chunk of a stream is named by the stream's number and a type. A dropped frame has an empty chunk, and so counts too.
    private static bool IsFrame(ReadOnlySpan<byte> name) =>
        char.IsAsciiDigit((char)name[0]) && char.IsAsciiDigit((char)name[1]) && !name.EndsWith("wb"u8);

    private static long ReadVideoFrames(Stream file, long streamHeader)
    {
        const int LengthOffset = 32;
        Span<byte> fields = stackalloc byte[LengthOffset + sizeof(uint)];
        bool isVideo = TryRead(file, streamHeader, fields) && fields.StartsWith("vids"u8);
        return isVideo ? BinaryPrimitives.ReadUInt32LittleEndian(fields[LengthOffset..]) : 0;
    }

    private static long SkipZeros(Stream file, long position)
    {
        Span<byte> block = stackalloc byte[ScanBytes];
        file.Position = position;
        while (file.Read(block) is > 0 and var count)
        {
            int other = block[..count].IndexOfAnyExcept((byte)0);
            if (other >= 0) return position + other;
            position += count;
        }

        return position;
    }

    private static bool TryRead(Stream file, long position, Span<byte> bytes)
    {
        if (position < 0 || position > file.Length - bytes.Length) return false;
        file.Position = position;
        file.ReadExactly(bytes);
        return true;
    }
}
