namespace Skein.Training.Compression.AllReduce;

/// <summary>Validates the lengths of compressed payloads that other ranks announce, before they size or slice a buffer.</summary>
internal static class PayloadLengths
{
    /// <summary>Returns the sum of the lengths.</summary>
    /// <exception cref="InvalidDataException">A rank's length is out of range, or the sum does not fit an array.</exception>
    public static int CheckAndSum(ReadOnlySpan<int> lengths, int max)
    {
        for (int rank = 0; rank < lengths.Length; rank++)
        {
            if (lengths[rank] < 0 || lengths[rank] > max)
            {
                throw new InvalidDataException(
                    $"rank {rank} announced a compressed payload of {lengths[rank]} bytes, which exceeds the maximum of {max}");
            }
        }

        long total = 0;
        foreach (int length in lengths) total += length;
        return total <= Array.MaxLength
            ? (int)total
            : throw new InvalidDataException(
                $"the ranks' compressed payloads total {total} bytes, which exceeds the maximum of {Array.MaxLength}: use smaller buckets");
    }
}
