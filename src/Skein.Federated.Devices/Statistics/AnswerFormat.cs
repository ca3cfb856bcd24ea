using System.Numerics.Tensors;
using Google.Protobuf;

namespace Skein.Federated.Devices.Statistics;

/// <summary>The dense and the sparse encoding of an answer, which <c>AnswerPart</c> in <c>federation.proto</c> describes.</summary>
internal static class AnswerFormat
{
    /// <summary>Returns the shorter encoding.</summary>
    public static byte[] Encode(long[] answer)
    {
        ReadOnlySpan<byte> dense = MemoryMarshal.AsBytes(answer.AsSpan());
        using var sparse = new MemoryStream();
        using var writer = new CodedOutputStream(sparse, leaveOpen: true);
        ReadOnlySpan<long> rest = answer;
        while (rest.IndexOfAnyExcept(0) is >= 0 and var zeros)
        {
            writer.WriteUInt32((uint)zeros);
            writer.WriteSInt64(rest[zeros]);
            rest = rest[(zeros + 1)..];
        }

        writer.Flush();
        return sparse.Length < dense.Length ? sparse.ToArray() : dense.ToArray();
    }

    /// <summary>Returns whether the content is an answer of so many integers, of which the last is not 0.</summary>
    public static bool IsValid(byte[] content, int length)
    {
        if (content.Length >= sizeof(long) * length) return content.Length == sizeof(long) * length;
        try
        {
            return content is not [] && ReadSparse(content).Last().Index == length - 1;
        }
        catch (InvalidProtocolBufferException)
        {
            return false;
        }
    }

    /// <summary>Adds a valid answer to a sum.</summary>
    public static void AddTo(long[] total, byte[] content)
    {
        if (content.Length == sizeof(long) * total.Length)
        {
            TensorPrimitives.Add<long>(total, MemoryMarshal.Cast<byte, long>(content), total);
            return;
        }

        foreach ((long index, long value) in ReadSparse(content)) total[index] += value;
    }

    private static IEnumerable<(long Index, long Value)> ReadSparse(byte[] content)
    {
        using var reader = new CodedInputStream(content);
        for (long index = 0; !reader.IsAtEnd; index++)
        {
            index += reader.ReadUInt32();
            yield return (index, reader.ReadSInt64());
        }
    }
}
