using Skein.Core.Wire;

namespace Skein.Collectives.Stores;

internal enum StoreOperation : byte
{
    Set = 1,
    Get = 2,
    Add = 3,
    CompareAndSet = 4,
    Delete = 5,
    Read = 6,
}

/// <summary>A request of a <see cref="TcpStore"/>; requests of one connection may be answered in any order.</summary>
/// <param name="Operation">Which fields count depends on it.</param>
/// <param name="Id">Chosen by the client, repeated in the reply.</param>
/// <param name="Key">The key.</param>
/// <param name="Number">Add: the delta. Get: the longest wait in milliseconds.</param>
/// <param name="Expected">CompareAndSet: the expected value, or null for "absent".</param>
/// <param name="Value">Set and CompareAndSet: the new value. Read: all keys, as <see cref="StoreTexts"/>.</param>
internal sealed record StoreRequest(
    StoreOperation Operation, int Id, string Key, long Number = 0, ReadOnlyMemory<byte>? Expected = null,
    ReadOnlyMemory<byte> Value = default)
{
    /// <summary>The longest request, in bytes: two values, a key and the fixed part.</summary>
    public const int MaximumLength = (2 * Store.MaximumValueLength) + Store.MaximumKeyLength + 64;

    public byte[] Encode()
    {
        var writer = new FrameWriter();
        writer.WriteByte((byte)Operation);
        writer.WriteInt32(Id);
        writer.WriteText(Key);
        switch (Operation)
        {
            case StoreOperation.Set or StoreOperation.Read:
                writer.WriteBytes(Value.Span);
                break;
            case StoreOperation.Get or StoreOperation.Add:
                writer.WriteInt64(Number);
                break;
            case StoreOperation.CompareAndSet:
                writer.WriteByte(Expected is null ? (byte)0 : (byte)1);
                if (Expected is { } expected) writer.WriteBytes(expected.Span);
                writer.WriteBytes(Value.Span);
                break;
        }

        return writer.ToFrame();
    }

    /// <exception cref="InvalidDataException">It is not a well-formed request.</exception>
    public static StoreRequest Decode(ReadOnlySpan<byte> content)
    {
        var reader = new FrameReader(content);
        var operation = (StoreOperation)reader.ReadByte();
        int id = reader.ReadInt32();
        string key = reader.ReadText(Store.MaximumKeyLength);
        var request = new StoreRequest(operation, id, key);
        bool hasExpected = operation == StoreOperation.CompareAndSet && reader.ReadByte() != 0;
        if (hasExpected) request = request with { Expected = reader.ReadBytes(Store.MaximumValueLength).ToArray() };
        request = operation switch
        {
            StoreOperation.Set or StoreOperation.Read or StoreOperation.CompareAndSet =>
                request with { Value = reader.ReadBytes(Store.MaximumValueLength).ToArray() },
            StoreOperation.Get or StoreOperation.Add => request with { Number = reader.ReadInt64() },
            StoreOperation.Delete => request,
            _ => throw new InvalidDataException($"unknown store operation {(byte)operation}"),
        };
        reader.End();
        return request;
    }
}

internal enum StoreStatus : byte
{
    Done = 1,

    /// <summary>Get: nobody set the key in time.</summary>
    TimedOut = 2,

    /// <summary>Add: the value is not an integer.</summary>
    NotAnInteger = 3,

    /// <summary>The store is at the address in the value. No request that is still unanswered has changed it.</summary>
    Moved = 4,
}

/// <summary>The answer to the request with the same id.</summary>
/// <param name="Id">The request's.</param>
/// <param name="Status">Whether it was carried out.</param>
/// <param name="Number">Add: the sum. CompareAndSet and Delete: 1 for true.</param>
/// <param name="Value">Get: the value. Read: all values, as <see cref="StoreTexts"/>.</param>
internal sealed record StoreReply(int Id, StoreStatus Status, long Number = 0, ReadOnlyMemory<byte> Value = default)
{
    /// <summary>The longest reply, in bytes.</summary>
    public const int MaximumLength = Store.MaximumValueLength + 64;

    public byte[] Encode()
    {
        var writer = new FrameWriter();
        writer.WriteInt32(Id);
        writer.WriteByte((byte)Status);
        writer.WriteInt64(Number);
        writer.WriteBytes(Value.Span);
        return writer.ToFrame();
    }

    /// <exception cref="InvalidDataException">It is not a well-formed reply.</exception>
    public static StoreReply Decode(ReadOnlySpan<byte> content)
    {
        var reader = new FrameReader(content);
        var reply = new StoreReply(
            reader.ReadInt32(), reader.ReadEnum<StoreStatus>(), reader.ReadInt64(),
            reader.ReadBytes(Store.MaximumValueLength).ToArray());
        reader.End();
        return reply;
    }
}

/// <summary>Several short texts, of which some may be absent, as one value.</summary>
internal static class StoreTexts
{
    /// <summary>So many of the longest keys fit into a value.</summary>
    public const int Max = 512;

    public static ReadOnlyMemory<byte> Encode(string?[] texts)
    {
        var writer = new FrameWriter();
        writer.WriteInt32(texts.Length);
        foreach (string? text in texts)
        {
            writer.WriteByte(text is null ? (byte)0 : (byte)1);
            if (text is not null) writer.WriteText(text);
        }

        return writer.ToFrame().AsMemory(FrameWriter.PrefixLength);
    }

    /// <exception cref="InvalidDataException">It is nothing that <see cref="Encode"/> has made.</exception>
    public static string?[] Decode(ReadOnlySpan<byte> value)
    {
        var reader = new FrameReader(value);
        int count = reader.ReadInt32();
        if (count is < 0 or > Max) throw new InvalidDataException($"{count} texts were announced; at most {Max} are allowed");
        var texts = new string?[count];
        for (int i = 0; i < count; i++) texts[i] = reader.ReadByte() == 0 ? null : reader.ReadText(Store.MaximumValueLength);
        reader.End();
        return texts;
    }
}
