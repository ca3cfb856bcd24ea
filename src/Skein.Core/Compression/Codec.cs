namespace Skein.Training.Compression;

/// <summary>
/// Lossy compression of a <see cref="float"/> vector into bytes. Create a built-in codec with
/// <see cref="CompressionSpec.CreateCodec(long)"/>; for a custom codec, derive from this class and wrap it in a
/// <see cref="CompressionSpec"/>.
/// </summary>
/// <remarks>
/// Values must be finite and within ±<see cref="LargestValue"/>. The output of a randomized codec depends only on its seed, its
/// <see cref="Position"/> and the values, so that a run can be reproduced and resumed. Not thread-safe.
/// </remarks>
public abstract class Codec
{
    /// <summary>The largest magnitude that a codec accepts. It leaves headroom so that sums over ranks do not overflow a float.</summary>
    public const float LargestValue = 1e34f;

    /// <summary>The number of payloads encoded so far. This and the seed are the codec's entire state.</summary>
    public long Position { get; set; }

    /// <summary>
    /// Whether every payload for a given number of values is exactly <see cref="MaxEncodedLength"/> bytes long. Default true.
    /// </summary>
    public virtual bool HasFixedLength => true;

    /// <summary>Whether the decoded values equal the original values in expectation. Default false.</summary>
    public virtual bool IsUnbiased => false;

    /// <summary>
    /// Returns the maximum payload size in bytes for <paramref name="count"/> values (0 or more). It must depend only on
    /// <paramref name="count"/> and be the same on every rank, because it sizes the buffers and longer payloads are rejected.
    /// </summary>
    public abstract int MaxEncodedLength(int count);

    /// <summary>Compresses <paramref name="values"/> into a byte payload, and returns the payload's length in bytes.</summary>
    /// <param name="values">The finite values to encode; may be empty.</param>
    /// <param name="payload">At least <see cref="MaxEncodedLength"/> bytes.</param>
    /// <returns>The bytes used.</returns>
    public int Encode(ReadOnlySpan<float> values, Span<byte> payload)
    {
        int max = MaxEncodedLength(values.Length);
        if (payload.Length < max)
        {
            throw new ArgumentException(
                $"the payload buffer is too small: encoding {values.Length} values may take {max} bytes, but it has "
                + $"{payload.Length}", nameof(payload));
        }

        int length = EncodeValues(values, payload[..max]);
        if (length < 0 || length > max || (HasFixedLength && length != max))
        {
            throw new InvalidOperationException(
                $"codec {this} encoded {values.Length} values in {length} bytes, but {nameof(MaxEncodedLength)} is {max}: return exactly "
                + $"that many bytes, or set {nameof(HasFixedLength)} to false to return fewer");
        }

        Position++;
        return length;
    }

    /// <summary>
    /// Decodes <paramref name="payload"/> and adds the values to <paramref name="sum"/>, which must have the length of the encoded vector.
    /// </summary>
    /// <param name="payload">One payload received from another rank. Implementations must validate it.</param>
    /// <param name="sum">The values to add to.</param>
    /// <exception cref="InvalidDataException">
    /// The payload is not valid for this number of values; <paramref name="sum"/> may be partly modified.
    /// </exception>
    public abstract void Add(ReadOnlySpan<byte> payload, Span<float> sum);

    /// <summary>
    /// Decodes <paramref name="payload"/> into <paramref name="values"/>, which must have the length of the encoded vector.
    /// </summary>
    /// <exception cref="InvalidDataException">The payload is not valid for this number of values.</exception>
    public void Decode(ReadOnlySpan<byte> payload, Span<float> values)
    {
        values.Clear();
        Add(payload, values);
    }

    /// <summary>Encodes <paramref name="values"/> into <paramref name="payload"/>. Called by <see cref="Encode"/>.</summary>
    /// <param name="values">The finite values to encode; may be empty.</param>
    /// <param name="payload">
    /// An uninitialized buffer of <see cref="MaxEncodedLength"/> bytes. If <see cref="HasFixedLength"/> is true, unwritten bytes are sent
    /// as they are.
    /// </param>
    /// <returns>The number of bytes written; the whole buffer if <see cref="HasFixedLength"/> is true.</returns>
    protected abstract int EncodeValues(ReadOnlySpan<float> values, Span<byte> payload);

    private protected static int CountBlocks(int count, int size) => (int)(((long)count + size - 1) / size);

    private protected void CheckLength(ReadOnlySpan<byte> payload, int count)
    {
        int expected = MaxEncodedLength(count);
        if (payload.Length != expected) throw InvalidPayload($"has {payload.Length} bytes, but {count} values need {expected}");
    }

    private protected InvalidDataException InvalidPayload(string reason) => new($"invalid payload for codec {this}: it {reason}");

    /// <summary>Reads and validates a block's scale, from the array of scales at the start of the payload.</summary>
    private protected float ReadScale(ReadOnlySpan<byte> payload, int block)
    {
        float scale = MemoryMarshal.Read<float>(payload[(block * sizeof(float))..]);
        return scale is >= 0 and <= LargestValue
            ? scale
            : throw InvalidPayload($"has scale {scale} for block {block}; a scale must be from 0 to {LargestValue}");
    }
}
