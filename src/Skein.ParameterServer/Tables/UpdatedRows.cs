namespace Skein.ParameterServer.Tables;

/// <summary>The updated rows of an embedding table, with their optimizer state.</summary>
/// <param name="Ids">The distinct row indices.</param>
/// <param name="Updates">How many updates each has seen.</param>
/// <param name="Values">For each row in turn, its values followed by its optimizer state vectors of the same length.</param>
internal sealed record UpdatedRows(long[] Ids, long[] Updates, float[] Values)
{
    internal byte[] ToBytes() =>
    [
        .. MemoryMarshal.AsBytes(Ids.AsSpan()), .. MemoryMarshal.AsBytes(Updates.AsSpan()), .. MemoryMarshal.AsBytes(Values.AsSpan()),
    ];

    /// <exception cref="ArgumentException">They are not whole rows.</exception>
    internal static UpdatedRows Parse(ReadOnlySpan<byte> bytes, int rowLength)
    {
        (int count, int rest) = Math.DivRem(bytes.Length, (2 * sizeof(long)) + (rowLength * sizeof(float)));
        if (rest != 0)
        {
            throw new ArgumentException($"{bytes.Length} bytes is not a whole number of rows of {rowLength} values", nameof(bytes));
        }

        ReadOnlySpan<long> numbers = MemoryMarshal.Cast<byte, long>(bytes[..(2 * sizeof(long) * count)]);
        return new UpdatedRows(
            numbers[..count].ToArray(), numbers[count..].ToArray(),
            MemoryMarshal.Cast<byte, float>(bytes[(2 * sizeof(long) * count)..]).ToArray());
    }
}
