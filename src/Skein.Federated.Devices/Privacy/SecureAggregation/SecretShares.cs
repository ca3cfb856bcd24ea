namespace Skein.Federated.Devices.Privacy.SecureAggregation;

/// <summary>
/// Shamir's secret sharing (Shamir 1979, "How to share a secret") over GF(2^16). Bytes would limit a round to 255 clients, since every
/// client of a round holds a share.
/// </summary>
internal static class SecretShares
{
    /// <summary>The maximum number of shares of a secret: the nonzero elements of the field.</summary>
    public const int Max = ushort.MaxValue;

    // x^16 + x^12 + x^3 + x + 1 is primitive, so the powers of x are all nonzero elements.
    private const int Modulus = 0x1100B;

    // Two periods, so that a sum of two logarithms needs no reduction.
    private static readonly ushort[] Powers = new ushort[2 * Max];
    private static readonly ushort[] Logarithms = Tabulate();

    /// <summary>Splits a secret into shares of the same length.</summary>
    /// <param name="secret">An even number of bytes.</param>
    /// <param name="count">The number of shares, up to <see cref="Max"/>.</param>
    /// <param name="threshold">The number of shares that recover the secret, from 2.</param>
    public static byte[][] Split(byte[] secret, int count, int threshold)
    {
        ArgumentOutOfRangeException.ThrowIfGreaterThan(count, Max);
        ArgumentOutOfRangeException.ThrowIfNotEqual(secret.Length % sizeof(ushort), 0);
        byte[][] coefficients =
            [secret, .. Enumerable.Range(1, threshold - 1).Select(_ => RandomNumberGenerator.GetBytes(secret.Length))];
        var shares = new byte[count][];
        for (int place = 0; place < count; place++)
        {
            shares[place] = new byte[secret.Length];
            for (int degree = 0; degree < threshold; degree++)
            {
                AddMultiple(shares[place], coefficients[degree], (long)degree * Logarithms[place + 1]);
            }
        }

        return shares;
    }

    /// <summary>Recovers a secret by Lagrange interpolation at 0.</summary>
    /// <param name="shares">As many shares as the threshold, each with its index in the result of <see cref="Split"/>.</param>
    /// <param name="count">The number of shares that were made.</param>
    public static byte[] Join(IReadOnlyCollection<(int Place, byte[] Share)> shares, int count)
    {
        int[] points = [.. shares.Select(static share => share.Place + 1)];
        ArgumentOutOfRangeException.ThrowIfGreaterThan(points.Max(), count);
        byte[] secret = new byte[shares.First().Share.Length];
        foreach ((int place, byte[] share) in shares)
        {
            long logarithm = 0;
            foreach (int other in points)
            {
                if (other != place + 1) logarithm += Max + Logarithms[other] - Logarithms[other ^ (place + 1)];
            }

            AddMultiple(secret, share, logarithm);
        }

        return secret;
    }

    private static void AddMultiple(Span<byte> sum, ReadOnlySpan<byte> values, long logarithmOfFactor)
    {
        Span<ushort> target = MemoryMarshal.Cast<byte, ushort>(sum);
        ReadOnlySpan<ushort> source = MemoryMarshal.Cast<byte, ushort>(values);
        int shift = (int)(logarithmOfFactor % Max);
        for (int i = 0; i < source.Length; i++)
        {
            if (source[i] != 0) target[i] ^= Powers[Logarithms[source[i]] + shift];
        }
    }

    private static ushort[] Tabulate()
    {
        var logarithms = new ushort[Max + 1];
        for (int exponent = 0, power = 1; exponent < Max; exponent++)
        {
            Powers[exponent] = Powers[exponent + Max] = (ushort)power;
            logarithms[power] = (ushort)exponent;
            power <<= 1;
            if (power > Max) power ^= Modulus;
        }

        return logarithms;
    }
}
