using System.Buffers.Binary;

namespace Skein.Data.Images.Volumes.Codecs;

/// <summary>Reads the big-endian fields of a compressed frame, and throws <see cref="InvalidDataException"/> at its end.</summary>
internal ref struct FrameReader(ReadOnlySpan<byte> bytes)
{
    public ReadOnlySpan<byte> Rest { get; private set; } = bytes;

    public static InvalidDataException Truncated() => new("it ends too early");

    public static InvalidDataException Overlong() => new("it has more data than pixels");

    public static InvalidDataException Invalid(string part) => new($"it lacks a valid {part}");

    public ReadOnlySpan<byte> Read(long length)
    {
        if (length < 0 || length > Rest.Length) throw Truncated();
        ReadOnlySpan<byte> field = Rest[..(int)length];
        Rest = Rest[(int)length..];
        return field;
    }

    public byte ReadByte() => Read(1)[0];

    public int ReadUInt16() => BinaryPrimitives.ReadUInt16BigEndian(Read(2));

    public long ReadUInt32() => BinaryPrimitives.ReadUInt32BigEndian(Read(4));

    /// <summary>Reads a marker of JPEG or JPEG 2000, and returns the byte that follows its 0xFF and any fill bytes.</summary>
    public byte ReadMarker()
    {
        byte marker = ReadByte();
        if (marker != 0xFF) throw Invalid("marker");
        while (marker == 0xFF) marker = ReadByte();
        return marker;
    }

    /// <summary>Reads the length that follows a marker, and returns the parameters.</summary>
    public ReadOnlySpan<byte> ReadSegment() => Read(ReadUInt16() - sizeof(ushort));
}
