using System.Buffers;
using System.Buffers.Binary;
using System.Runtime.CompilerServices;
using System.Text;

namespace Skein.Collectives.Rendezvous;

/// <summary>Builds a frame: a length prefix of 4 bytes, then little-endian numbers, and texts and bytes with their own length.</summary>
public readonly struct FrameWriter
{
    /// <summary>The bytes of the length in front of a frame.</summary>
    public const int PrefixLength = sizeof(uint);

    private readonly ArrayBufferWriter<byte> buffer = new();

    /// <summary>Begins an empty frame.</summary>
    public FrameWriter() => buffer.Advance(Reserve(PrefixLength).Length);

    /// <summary>Adds a byte.</summary>
    public void WriteByte(byte value) => Next(1)[0] = value;

    /// <summary>Adds a number of 4 bytes.</summary>
    public void WriteInt32(int value) => BinaryPrimitives.WriteInt32LittleEndian(Next(sizeof(int)), value);

    /// <summary>Adds a number of 8 bytes.</summary>
    public void WriteInt64(long value) => BinaryPrimitives.WriteInt64LittleEndian(Next(sizeof(long)), value);

    /// <summary>Adds bytes and their number.</summary>
    public void WriteBytes(ReadOnlySpan<byte> value)
    {
        WriteInt32(value.Length);
        value.CopyTo(Next(value.Length));
    }

    /// <summary>Adds a text in UTF-8 and its length.</summary>
    public void WriteText(string value)
    {
        int length = Encoding.UTF8.GetByteCount(value);
        WriteInt32(length);
        Encoding.UTF8.GetBytes(value, Next(length));
    }

    /// <summary>The whole frame, with its prefix.</summary>
    public byte[] ToFrame()
    {
        byte[] frame = buffer.WrittenSpan.ToArray();
        BinaryPrimitives.WriteInt32LittleEndian(frame, frame.Length - PrefixLength);
        return frame;
    }

    private Span<byte> Next(int length)
    {
        Span<byte> span = Reserve(length);
        buffer.Advance(length);
        return span;
    }

    // Asking an ArrayBufferWriter for 0 bytes means "at least 1".
    private Span<byte> Reserve(int length) => buffer.GetSpan(Math.Max(length, 1))[..length];
}

/// <summary>Reads a frame's content; every read is checked against what is there and against the field's own limit.</summary>
public ref struct FrameReader
{
    private ReadOnlySpan<byte> rest;

    /// <summary>Begins at a frame's first field.</summary>
    /// <param name="content">The frame without its prefix, as <see cref="FrameConnection.ReceiveAsync"/> returns it.</param>
    public FrameReader(ReadOnlySpan<byte> content) => rest = content;

    /// <summary>Reads the next byte.</summary>
    /// <exception cref="InvalidDataException">The frame ends before.</exception>
    public byte ReadByte() => Take(1)[0];

    /// <summary>Reads the next number of 4 bytes.</summary>
    /// <exception cref="InvalidDataException">The frame ends before.</exception>
    public int ReadInt32() => BinaryPrimitives.ReadInt32LittleEndian(Take(sizeof(int)));

    /// <summary>Reads the next number of 8 bytes.</summary>
    /// <exception cref="InvalidDataException">The frame ends before.</exception>
    public long ReadInt64() => BinaryPrimitives.ReadInt64LittleEndian(Take(sizeof(long)));

    /// <summary>Reads the next bytes, which belong to the frame.</summary>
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

    /// <summary>Reads the next text.</summary>
    /// <exception cref="InvalidDataException">
    /// It has more than <paramref name="maximumLength"/> bytes, or the frame ends before.
    /// </exception>
    public string ReadText(int maximumLength) => Encoding.UTF8.GetString(ReadBytes(maximumLength));

    /// <summary>Reads a byte that stands for a member of an enumeration of bytes.</summary>
    /// <exception cref="InvalidDataException">There is no such member, or the frame ends before.</exception>
    internal T ReadEnum<T>() where T : struct, Enum
    {
        T value = Unsafe.BitCast<byte, T>(ReadByte());
        return Enum.IsDefined(value) ? value : throw new InvalidDataException($"unknown {typeof(T).Name} {value}");
    }

    /// <summary>Checks that everything was read.</summary>
    /// <exception cref="InvalidDataException">Something is left over.</exception>
    public readonly void End()
    {
        if (!rest.IsEmpty) throw new InvalidDataException($"{rest.Length} bytes too many in a frame");
    }

    private ReadOnlySpan<byte> Take(int length)
    {
        if (length > rest.Length) throw new InvalidDataException($"a frame ends {length - rest.Length} bytes too early");
        ReadOnlySpan<byte> taken = rest[..length];
        rest = rest[length..];
        return taken;
    }
}
