namespace Skein.Edge.Runtime;

/// <summary>Walks the fields of a Protocol Buffers message in place, so that checking a model does not copy its weights.</summary>
internal ref struct ProtoFields(ReadOnlySpan<byte> message)
{
    private const int Varint = 0, Fixed64 = 1, Delimited = 2, Fixed32 = 5;

    private ReadOnlySpan<byte> rest = message;

    /// <summary>The current field's number.</summary>
    public int Number { get; private set; }

    /// <summary>The current field's value if it is an integer; otherwise 0.</summary>
    public ulong Integer { get; private set; }

    /// <summary>The current field's content; empty if it is an integer.</summary>
    public ReadOnlySpan<byte> Bytes { get; private set; }

    /// <summary>Returns the content of a message's first field with this number; empty if there is none.</summary>
    public static ReadOnlySpan<byte> Find(ReadOnlySpan<byte> message, int number)
    {
        for (var field = new ProtoFields(message); field.MoveNext();)
        {
            if (field.Number == number) return field.Bytes;
        }

        return [];
    }

    /// <summary>Reads the integer at the start of <paramref name="bytes"/>, and advances past it.</summary>
    /// <exception cref="FormatException">The bytes end within the integer.</exception>
    public static ulong ReadVarint(scoped ref ReadOnlySpan<byte> bytes)
    {
        ulong value = 0;
        for (int index = 0; index < Math.Min(bytes.Length, 10); index++)
        {
            value |= (ulong)(bytes[index] & 0x7F) << (7 * index);
            if (bytes[index] >= 0x80) continue;
            bytes = bytes[(index + 1)..];
            return value;
        }

        throw new FormatException();
    }

    /// <summary>Advances to the next field.</summary>
    /// <exception cref="FormatException">The bytes are truncated, or not a message.</exception>
    public bool MoveNext()
    {
        if (rest.IsEmpty) return false;
        ulong tag = ReadVarint(ref rest);
        if (tag >> 3 is 0 or > int.MaxValue) throw new FormatException();
        Number = (int)(tag >> 3);
        Integer = (tag & 7) == Varint ? ReadVarint(ref rest) : 0;
        ulong length = (tag & 7) switch
        {
            Varint => 0,
            Fixed64 => 8,
            Fixed32 => 4,
            Delimited => ReadVarint(ref rest),
            _ => throw new FormatException(),
        };
        if (length > (ulong)rest.Length) throw new FormatException();
        Bytes = rest[..(int)length];
        rest = rest[(int)length..];
        return true;
    }
}
