using System.Buffers;
using System.Buffers.Binary;
using System.Runtime.CompilerServices;
using System.Text;

namespace Skein.Core.Wire;

/// <summary>
/// Builds a length-prefixed network message (a frame). A 4-byte length is followed by the fields: little-endian numbers, and strings and
/// byte arrays that each have their own length prefix.
/// </summary>
internal readonly struct FrameWriter
{
    /// <summary>The size of a frame's length prefix, in bytes.</summary>
    public const int PrefixLength = sizeof(uint);

    private readonly ArrayBufferWriter<byte> buffer = new();

    /// <summary>Begins an empty frame.</summary>
    public FrameWriter() => Next(PrefixLength);

    /// <summary>Adds a byte.</summary>
    public void WriteByte(byte value) => Next(1)[0] = value;

    /// <summary>Writes a 32-bit integer.</summary>
    public void WriteInt32(int value) => BinaryPrimitives.WriteInt32LittleEndian(Next(sizeof(int)), value);

    /// <summary>Writes a 64-bit integer.</summary>
    public void WriteInt64(long value) => BinaryPrimitives.WriteInt64LittleEndian(Next(sizeof(long)), value);

    /// <summary>Writes a length-prefixed byte sequence.</summary>
    public void WriteBytes(ReadOnlySpan<byte> value)
    {
        WriteInt32(value.Length);
        value.CopyTo(Next(value.Length));
    }

    /// <summary>Writes a length-prefixed UTF-8 string.</summary>
    public void WriteText(string value)
    {
        int length = Encoding.UTF8.GetByteCount(value);
        WriteInt32(length);
        Encoding.UTF8.GetBytes(value, Next(length));
    }

    /// <summary>Returns the finished frame's bytes, including the length prefix.</summary>
    public byte[] ToFrame()
    {
        byte[] frame = buffer.WrittenSpan.ToArray();
        BinaryPrimitives.WriteInt32LittleEndian(frame, frame.Length - PrefixLength);
        return frame;
    }

    private Span<byte> Next(int length)
    {
        // Asking an ArrayBufferWriter for 0 bytes means "at least 1".
        Span<byte> span = buffer.GetSpan(Math.Max(length, 1))[..length];
        buffer.Advance(length);
        return span;
    }
}

/// <summary>Reads the fields of a frame. Every read is checked against the remaining bytes and the field's size limit.</summary>
internal ref struct FrameReader
{
    private ReadOnlySpan<byte> rest;

    /// <summary>Creates a reader positioned at a frame's first field.</summary>
    /// <param name="content">The frame without its prefix, as <c>FrameConnection.ReceiveAsync</c> returns it.</param>
    public FrameReader(ReadOnlySpan<byte> content) => rest = content;

    /// <summary>Reads the next byte.</summary>
    /// <exception cref="InvalidDataException">The frame ends before.</exception>
    public byte ReadByte() => Take(1)[0];

    /// <summary>Reads a 32-bit integer.</summary>
    /// <exception cref="InvalidDataException">The frame ends before.</exception>
    public int ReadInt32() => BinaryPrimitives.ReadInt32LittleEndian(Take(sizeof(int)));

    /// <summary>Reads a 64-bit integer.</summary>
    /// <exception cref="InvalidDataException">The frame ends before.</exception>
    public long ReadInt64() => BinaryPrimitives.ReadInt64LittleEndian(Take(sizeof(long)));

    /// <summary>Reads a length-prefixed byte sequence, as a view into the frame.</summary>
    /// <exception cref="InvalidDataException">They are more than <paramref name="maximumLength"/>, or the frame ends before.</exception>
    public ReadOnlySpan<byte> ReadBytes(int maximumLength)
    {
        int length = ReadInt32();
        if (length < 0 || length > maximumLength)
        {
            throw new InvalidDataException($"a field of {length} bytes was announced; at most {maximumLength} are allowed");
        }

        return Take(length);
    }

    /// <summary>Reads a length-prefixed UTF-8 string.</summary>
    /// <exception cref="InvalidDataException">
    /// It has more than <paramref name="maximumLength"/> bytes, or the frame ends before.
    /// </exception>
    public string ReadText(int maximumLength) => Encoding.UTF8.GetString(ReadBytes(maximumLength));

    /// <summary>Reads a byte that stands for a member of an enumeration of bytes.</summary>
    /// <exception cref="InvalidDataException">There is no such member, or the frame ends before.</exception>
    public T ReadEnum<T>() where T : struct, Enum
    {
        T value = Unsafe.BitCast<byte, T>(ReadByte());
        return Enum.IsDefined(value) ? value : throw new InvalidDataException($"unknown {typeof(T).Name} {value}");
    }

    /// <summary>Throws if the frame has unread bytes left.</summary>
    /// <exception cref="InvalidDataException">Something is left over.</exception>
    public readonly void End()
    {
        if (!rest.IsEmpty) throw new InvalidDataException($"received a malformed frame: it has {rest.Length} unexpected trailing bytes");
    }

    private ReadOnlySpan<byte> Take(int length)
    {
        if (length > rest.Length)
        {
            throw new InvalidDataException($"received a malformed frame: it is {length - rest.Length} bytes too short");
        }

        ReadOnlySpan<byte> taken = rest[..length];
        rest = rest[length..];
        return taken;
    }
}
