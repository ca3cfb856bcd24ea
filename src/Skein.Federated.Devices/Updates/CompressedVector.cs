using System.Buffers;
using Skein.Training.Compression;

namespace Skein.Federated.Devices.Updates;

/// <summary>
/// Compresses and decompresses the models and updates exchanged in federated learning. Simulations and real devices get identical
/// results.
/// </summary>
internal static class CompressedVector
{
    /// <summary>Compresses a vector and returns the bytes to send.</summary>
    /// <param name="method">The method.</param>
    /// <param name="seed">Seeds the method's random choices, together with the sender and the round.</param>
    /// <param name="sender">The sender's number.</param>
    /// <param name="round">The round; a sender sends once in each.</param>
    /// <param name="values">The vector, all finite.</param>
    /// <param name="arrived">The vector that decoding will return.</param>
    public static byte[] Encode(
        CompressionSpec method, long seed, int sender, int round, ReadOnlySpan<float> values, out float[] arrived)
    {
        Codec codec = method.CreateCodec(unchecked((seed * 1_000_003) + sender));
        codec.Position = round;
        byte[] buffer = ArrayPool<byte>.Shared.Rent(codec.MaxEncodedLength(values.Length));
        try
        {
            byte[] payload = buffer[..codec.Encode(values, buffer)];
            arrived = Decode(method, payload, values.Length);
            return payload;
        }
        finally
        {
            ArrayPool<byte>.Shared.Return(buffer);
        }
    }

    /// <summary>Decompresses received bytes into a vector of the given length.</summary>
    /// <exception cref="InvalidDataException">The payload is invalid for this method and length.</exception>
    public static float[] Decode(CompressionSpec method, ReadOnlySpan<byte> payload, int length)
    {
        var values = new float[length];
        method.CreateCodec(seed: 0).Decode(payload, values);
        return values;
    }

    /// <summary>Returns the maximum payload size, in bytes, of a vector of that length.</summary>
    public static int LargestLength(CompressionSpec method, int length) => method.CreateCodec(seed: 0).MaxEncodedLength(length);

    /// <summary>Compresses a vector, except for the running statistics at its end, which follow the payload as they are.</summary>
    internal static byte[] Encode(
        CompressionSpec method, long seed, int sender, int round, ReadOnlySpan<float> values, int statistics, out float[] arrived)
    {
        byte[] payload = Encode(method, seed, sender, round, values[..^statistics], out arrived);
        if (statistics == 0) return payload;
        arrived = [.. arrived, .. values[^statistics..]];
        return [.. payload, .. MemoryMarshal.AsBytes(values[^statistics..])];
    }

    /// <summary>Decompresses a vector of the given length, which includes its running statistics.</summary>
    /// <exception cref="InvalidDataException">The payload is invalid for this method and length.</exception>
    internal static float[] Decode(CompressionSpec method, ReadOnlySpan<byte> payload, int length, int statistics)
    {
        int exactBytes = sizeof(float) * statistics;
        if (payload.Length < exactBytes)
        {
            throw new InvalidDataException($"the vector has {payload.Length} bytes, but its running statistics alone take {exactBytes}");
        }

        float[] parameters = Decode(method, payload[..^exactBytes], length - statistics);
        return statistics == 0 ? parameters : [.. parameters, .. MemoryMarshal.Cast<byte, float>(payload[^exactBytes..])];
    }

    internal static int LargestLength(CompressionSpec method, int length, int statistics) =>
        LargestLength(method, length - statistics) + (sizeof(float) * statistics);
}
