using System.Buffers.Binary;
using Skein.Preprocessing.Video;

namespace Skein.Data.Images.Clips;

/// <summary>Wraps RGBA frames as a Matroska stream (RFC 9559), so that ffmpeg learns the time of each.</summary>
internal static class MatroskaFrames
{
    private const long NanosecondsPerTick = 1000, UnknownLength = (1L << 56) - 1;

    private enum Id
    {
        Ebml = 0x1A45DFA3,
        DocType = 0x4282,
        Segment = 0x18538067,
        Info = 0x1549A966,
        TimestampScale = 0x2AD7B1,
        Tracks = 0x1654AE6B,
        TrackEntry = 0xAE,
        TrackNumber = 0xD7,
        TrackType = 0x83,
        Codec = 0x86,
        DefaultDuration = 0x23E383,
        Video = 0xE0,
        PixelWidth = 0xB0,
        PixelHeight = 0xBA,
        FourCC = 0x2EB524,
        Cluster = 0x1F43B675,
        Timestamp = 0xE7,
        SimpleBlock = 0xA3,
    }

    // Track 1, at the time of its cluster, a key frame.
    private static ReadOnlySpan<byte> BlockHeader => [0x81, 0, 0, 0x80];

    public static byte[] CreateHeader(FrameFormat format, TimeSpan frameDuration)
    {
        byte[] video = [.. Encode(Id.PixelWidth, format.Width), .. Encode(Id.PixelHeight, format.Height), .. Encode(Id.FourCC, "RGBA"u8)];
        byte[] track =
        [
            .. Encode(Id.TrackNumber, 1), .. Encode(Id.TrackType, 1), .. Encode(Id.Codec, "V_UNCOMPRESSED"u8),
            .. Encode(Id.DefaultDuration, (long)frameDuration.TotalNanoseconds), .. Encode(Id.Video, video),
        ];
        return
        [
            .. Encode(Id.Ebml, Encode(Id.DocType, "matroska"u8)),
            .. Begin(Id.Segment, UnknownLength),
            .. Encode(Id.Info, Encode(Id.TimestampScale, NanosecondsPerTick)),
            .. Encode(Id.Tracks, Encode(Id.TrackEntry, track)),
        ];
    }

    /// <summary>Returns the bytes that precede a frame's pixels.</summary>
    public static byte[] BeginFrame(TimeSpan time, int bytes)
    {
        long ticks = (long)time.TotalNanoseconds / NanosecondsPerTick;
        byte[] start = [.. Encode(Id.Timestamp, ticks), .. Begin(Id.SimpleBlock, BlockHeader.Length + bytes), .. BlockHeader];
        return [.. Begin(Id.Cluster, start.Length + bytes), .. start];
    }

    private static byte[] Encode(Id id, long value) => Encode(id, ToBigEndian(value));

    private static byte[] Encode(Id id, ReadOnlySpan<byte> content) => [.. Begin(id, content.Length), .. content];

    // A first byte of 1 marks a length of seven more bytes.
    private static byte[] Begin(Id id, long length) =>
        [.. ToBigEndian((long)id).AsSpan().TrimStart((byte)0), .. ToBigEndian((1L << 56) | length)];

    private static byte[] ToBigEndian(long value)
    {
        var bytes = new byte[sizeof(long)];
        BinaryPrimitives.WriteInt64BigEndian(bytes, value);
        return bytes;
    }
}
