using System.Runtime.InteropServices;

namespace Skein.Training.Compression;

/// <summary>
/// A codec turns a vector of <see cref="float"/> into fewer bytes and back, with some loss. <see cref="CompressionSpec.CreateCodec(long)"/>
/// makes those of Skein; a program's own derive from this class, and are used through a <see cref="CompressionSpec"/>.
/// </summary>
/// <remarks>
/// Values have to be finite and within ±<see cref="LargestValue"/>. What a codec that draws at random encodes depends only on its seed, its
/// <see cref="Position"/> and the values, so that a run can be repeated and resumed. Not thread-safe.
/// </remarks>
public abstract class Codec
{
    /// <summary>The largest magnitude that values may have, which leaves room below a float's end for sums over ranks.</summary>
    public const float LargestValue = 1e34f;

    /// <summary>The number of payloads encoded so far, which with the seed is the whole state of a codec.</summary>
    public long Position { get; set; }

    /// <summary>True when all payloads of equally many values have <see cref="MaxEncodedLength"/> bytes. The default.</summary>
    public virtual bool HasFixedLength => true;

    /// <summary>True when a payload's expected value, over the codec's random choices, is what was encoded. Not by default.</summary>
    public virtual bool IsUnbiased => false;

    /// <summary>
    /// Returns the most bytes that <paramref name="count"/> values take, 0 or more of them. It never changes for the same count, and is the
    /// same on every rank, since buffers are made by it and longer payloads are refused.
    /// </summary>
    public abstract int MaxEncodedLength(int count);

    /// <summary>Encodes <paramref name="values"/>.</summary>
    /// <param name="values">Any number of finite values, none included.</param>
    /// <param name="payload">At least <see cref="MaxEncodedLength"/> bytes.</param>
    /// <returns>The bytes used.</returns>
    public int Encode(ReadOnlySpan<float> values, Span<byte> payload)
    {
        int most = MaxEncodedLength(values.Length);
        if (payload.Length < most)
        {
            throw new ArgumentException(
                $"the payload buffer is too small: encoding {values.Length} values may take {most} bytes, but it has "
                + $"{payload.Length}", nameof(payload));
        }

        int length = EncodeValues(values, payload[..most]);
        if (length < 0 || length > most || (HasFixedLength && length != most))
        {
            throw new InvalidOperationException(
                $"codec {this} encoded {values.Length} values in {length} bytes, but {nameof(MaxEncodedLength)} is {most}: return exactly "
                + $"that many bytes, or set {nameof(HasFixedLength)} to false to return fewer");
        }

        Position++;
        return length;
    }

    /// <summary>Adds what <paramref name="payload"/> stands for to <paramref name="sum"/>, which is as long as what was encoded.</summary>
    /// <param name="payload">The bytes of one payload, as another rank sent them: check them before they are believed.</param>
    /// <param name="sum">The values to add to.</param>
    /// <exception cref="InvalidDataException">
    /// No such payload is encoded from as many values; <paramref name="sum"/> may be changed in part.
    /// </exception>
    public abstract void Add(ReadOnlySpan<byte> payload, Span<float> sum);

    /// <summary>
    /// Overwrites <paramref name="values"/>, which is as long as what was encoded, by what <paramref name="payload"/> stands for.
    /// </summary>
    /// <exception cref="InvalidDataException">No such payload is encoded from as many values.</exception>
    public void Decode(ReadOnlySpan<byte> payload, Span<float> values)
    {
        values.Clear();
        Add(payload, values);
    }

    /// <summary>Writes a payload that stands for <paramref name="values"/>, for <see cref="Encode"/>.</summary>
    /// <param name="values">Any number of finite values, none included.</param>
    /// <param name="payload">
    /// <see cref="MaxEncodedLength"/> bytes with any content. What is not written is sent as it is where <see cref="HasFixedLength"/>.
    /// </param>
    /// <returns>The bytes used: all of them where <see cref="HasFixedLength"/>.</returns>
    protected abstract int EncodeValues(ReadOnlySpan<float> values, Span<byte> payload);

    private protected static int Blocks(int count, int size) => (int)(((long)count + size - 1) / size);

    private protected void CheckLength(ReadOnlySpan<byte> payload, int count)
    {
        int expected = MaxEncodedLength(count);
        if (payload.Length != expected) throw Bad($"has {payload.Length} bytes, but {count} values need {expected}");
    }

    private protected InvalidDataException Bad(string why) => new($"invalid payload for codec {this}: it {why}");

    /// <summary>Reads a block's scale, from those that stand one after another at the payload's head.</summary>
    private protected float ReadScale(ReadOnlySpan<byte> payload, int block)
    {
        float scale = MemoryMarshal.Read<float>(payload[(block * sizeof(float))..]);
        return scale is >= 0 and <= LargestValue
            ? scale
            : throw Bad($"has scale {scale} for block {block}; a scale must be from 0 to {LargestValue}");
    }
}
