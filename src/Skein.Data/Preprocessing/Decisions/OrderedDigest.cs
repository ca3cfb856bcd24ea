using System.Globalization;

namespace Skein.Data.Preprocessing.Decisions;

/// <summary>
/// A hash of rows in their order, which does not depend on how ranks divide them. Runs store it, so its value must never change: a stored
/// <see cref="Decision"/> would no longer find its rows.
/// </summary>
internal sealed class OrderedDigest
{
    // The rows' hashes are the digits of a number in this base, modulo 2^64.
    private const ulong Base = 0x9E3779B97F4A7C13;

    private ulong sum;
    private long count;

    /// <summary>Appends the hashes of this rank's next rows.</summary>
    public void Add(params ReadOnlySpan<ulong> hashes)
    {
        foreach (ulong hash in hashes) sum = (sum * Base) + ValidationSplit.Mix(hash);
        count += hashes.Length;
    }

    /// <summary>Returns the digest of several arrays, in each of which the ranks hold consecutive hashes. Collective.</summary>
    public static string Compute(ReadingGroup ranks, params ulong[][] arrays)
    {
        List<string> parts = [];
        foreach (ulong[] hashes in arrays)
        {
            var digest = new OrderedDigest();
            digest.Add(hashes);
            parts.Add(digest.Gather(ranks));
        }

        return string.Join(' ', parts);
    }

    /// <summary>Returns the number of all ranks' rows and their hash. Collective.</summary>
    public string Gather(ReadingGroup ranks)
    {
        ulong totalSum = 0;
        long totalCount = 0;
        foreach ((ulong ofRank, long rows) in ranks.Concat((sum, count)))
        {
            totalSum = (totalSum * RaiseBase(rows)) + ofRank;
            totalCount += rows;
        }

        return string.Create(CultureInfo.InvariantCulture, $"{totalCount}:{totalSum:x16}");
    }

    private static ulong RaiseBase(long exponent)
    {
        ulong power = 1;
        for (ulong square = Base; exponent > 0; exponent >>= 1, square *= square)
        {
            if ((exponent & 1) == 1) power *= square;
        }

        return power;
    }
}
