namespace Skein.Preprocessing.Video;

/// <summary>
/// Reads one or two streams of RGB frames in ffmpeg's NUT container (https://ffmpeg.org/nut.html). Unlike bare pixels, it carries the size
/// after rotation and each frame's exact timestamp. The writer is a child process, so checksums are skipped.
/// </summary>
/// <remarks>The methods throw <see cref="EndOfStreamException"/> if the stream ends inside a packet.</remarks>
internal sealed class NutReader(Stream stream)
{
    private const int PacketStart = 'N', StartCodeBytes = 8, ChecksumBytes = 4, SmallBytes = 4096, LargestPacket = 1 << 20;
    private const long MaxPixels = 100_000_000;

    private readonly List<FrameCode> codes = [];
    private readonly Track[] tracks = [new(), new()];

    // A small frame that starts with one of these is stored without it.
    private readonly List<byte[]> prefixes = [[]];
    private byte[] prefix = [];
    private long tickNumerator, tickDenominator;

    [Flags]
    private enum Fields
    {
        Timestamp = 8,
        StreamId = 16,
        Size = 32,
        Checksum = 64,
        Reserved = 128,
        Prefix = 1024,
        MatchTime = 2048,
        MoreFields = 4096,
    }

    /// <summary>The stream of the current frame: 0 or 1.</summary>
    public int StreamIndex { get; private set; }

    public FrameFormat Format => Current.Format;

    /// <summary>The time of the current frame.</summary>
    public TimeSpan Time => new((long)((Int128)Current.Timestamp * tickNumerator * TimeSpan.TicksPerSecond / tickDenominator));

    private Track Current => tracks[StreamIndex];

    /// <summary>Advances to a frame, whose pixels must be read next. Returns false at the end.</summary>
    public bool MoveNext()
    {
        if (codes.Count == 0) Skip(stream, "nut/multimedia container\0".Length);
        int code;
        while ((code = stream.ReadByte()) == PacketStart) ReadPacket();
        if (code < 0) return false;
        if (code >= codes.Count) throw Unexpected();
        ReadFrameHeader(codes[code]);
        return true;
    }

    public void ReadPixels(Span<byte> pixels)
    {
        prefix.CopyTo(pixels);
        stream.ReadExactly(pixels[prefix.Length..]);
    }

    private static long ReadNumber(Stream from)
    {
        long value = 0;
        while (true)
        {
            int next = from.ReadByte();
            if (next < 0) throw new EndOfStreamException();
            value = (value << 7) + (next & 0x7F);
            if (next < 0x80) return value;
        }
    }

    private static long ReadSigned(Stream from)
    {
        long value = ReadNumber(from) + 1;
        return long.IsOddInteger(value) ? -(value >> 1) : value >> 1;
    }

    private static byte[] ReadBytes(Stream from, long length)
    {
        if (length is < 0 or > LargestPacket) throw Unexpected();
        var bytes = new byte[length];
        from.ReadExactly(bytes);
        return bytes;
    }

    private static void Skip(Stream from, int bytes) => from.ReadExactly(stackalloc byte[bytes]);

    private static void SkipNumbers(Stream from, long count)
    {
        for (long i = 0; i < count; i++) ReadNumber(from);
    }

    private static IOException Unexpected() => new("ffmpeg did not write the requested RGB frames: install ffmpeg 4 or later");

    private void SelectStream(long index) => StreamIndex = index is 0 or 1 ? (int)index : throw Unexpected();

    private void ReadPacket()
    {
        int kind = stream.ReadByte();
        Skip(stream, StartCodeBytes - 2);
        long length = ReadNumber(stream);
        if (length > SmallBytes) Skip(stream, ChecksumBytes);
        using var packet = new MemoryStream(ReadBytes(stream, length));
        if (kind == 'M' && codes.Count == 0) ReadMainHeader(packet);
        else if (kind == 'S') ReadStreamHeader(packet);
        else if (kind == 'K') tracks[0].Timestamp = tracks[1].Timestamp = ReadNumber(packet);
    }

    private void ReadMainHeader(Stream packet)
    {
        bool hasMinorVersion = ReadNumber(packet) > 3;
        SkipNumbers(packet, hasMinorVersion ? 3 : 2);   // up to the distance between sync points
        long timeBases = ReadNumber(packet);
        if (timeBases != 1) throw Unexpected();
        tickNumerator = ReadNumber(packet);
        tickDenominator = ReadNumber(packet);
        var last = new FrameCode { SizeUnit = 1 };
        while (codes.Count <= byte.MaxValue) last = ReadFrameCodes(packet, last);
        for (long left = ReadNumber(packet); left > 0; left--) prefixes.Add(ReadBytes(packet, ReadNumber(packet)));
    }

    // A run of codes with consecutive sizes, which inherits some of its values from the previous run.
    private FrameCode ReadFrameCodes(Stream packet, FrameCode code)
    {
        code.Present = (Fields)ReadNumber(packet);
        long given = ReadNumber(packet);
        if (given > 0) code.TimeStep = ReadSigned(packet);
        if (given > 1) code.SizeUnit = ReadNumber(packet);
        if (given > 2) code.Stream = ReadNumber(packet);
        code.Size = given > 3 ? ReadNumber(packet) : 0;
        code.Reserved = given > 4 ? ReadNumber(packet) : 0;
        long count = given > 5 ? ReadNumber(packet) : code.SizeUnit - code.Size;
        if (given > 6) ReadNumber(packet);   // the match time
        if (given > 7) code.Prefix = ReadNumber(packet);
        SkipNumbers(packet, given - 8);
        for (int i = 0; i < count && codes.Count <= byte.MaxValue; i++)
        {
            if (codes.Count == PacketStart) codes.Add(default);
            codes.Add(code with { Size = code.Size + i });
        }

        return code;
    }

    private void ReadStreamHeader(Stream packet)
    {
        SelectStream(ReadNumber(packet));
        ReadNumber(packet);   // its class
        ReadBytes(packet, ReadNumber(packet));   // the codec
        ReadNumber(packet);   // the time base
        Current.ShortTimestampBits = (int)ReadNumber(packet);
        SkipNumbers(packet, 3);   // the largest time step, the delay and flags
        ReadBytes(packet, ReadNumber(packet));   // the codec's data
        long width = ReadNumber(packet);
        long height = ReadNumber(packet);
        if ((double)width * height > MaxPixels)
        {
            throw new InvalidDataException($"the video has {width}×{height} pixels, and the limit is {MaxPixels} pixels");
        }

        long pixelWidth = ReadNumber(packet);
        long pixelHeight = ReadNumber(packet);
        Current.Format = new((int)height, (int)width, pixelHeight == 0 ? 1 : (double)pixelWidth / pixelHeight);
    }

    private void ReadFrameHeader(FrameCode code)
    {
        Fields fields = code.Present;
        if (fields.HasFlag(Fields.MoreFields)) fields ^= (Fields)ReadNumber(stream);
        SelectStream(fields.HasFlag(Fields.StreamId) ? ReadNumber(stream) : code.Stream);
        Current.Timestamp = fields.HasFlag(Fields.Timestamp) ? ReadTimestamp() : Current.Timestamp + code.TimeStep;
        if (fields.HasFlag(Fields.Size)) code.Size += code.SizeUnit * ReadNumber(stream);
        if (fields.HasFlag(Fields.MatchTime)) ReadNumber(stream);
        if (fields.HasFlag(Fields.Prefix)) code.Prefix = ReadNumber(stream);
        SkipNumbers(stream, fields.HasFlag(Fields.Reserved) ? ReadNumber(stream) : code.Reserved);
        if (fields.HasFlag(Fields.Checksum)) Skip(stream, ChecksumBytes);
        if (code.Size != Format.Bytes || code.Prefix >= prefixes.Count) throw Unexpected();
        prefix = code.Size > SmallBytes ? [] : prefixes[(int)code.Prefix];
    }

    // A small value gives only the low bits, and stands for the nearest timestamp that has them.
    private long ReadTimestamp()
    {
        long value = ReadNumber(stream);
        long mask = (1L << Current.ShortTimestampBits) - 1;
        if (value > mask) return value - mask - 1;
        long earliest = Current.Timestamp - (mask / 2);
        return earliest + ((value - earliest) & mask);
    }

    /// <summary>The defaults that the first byte of a frame selects.</summary>
    private record struct FrameCode(Fields Present, long Stream, long TimeStep, long SizeUnit, long Size, long Reserved, long Prefix);

    /// <summary>The state of one stream.</summary>
    private sealed class Track
    {
        public FrameFormat Format { get; set; }

        public int ShortTimestampBits { get; set; }

        public long Timestamp { get; set; }
    }
}
