namespace Skein.TestKit;

/// <summary>Seeded mutation fuzzing for parsers. Mutants of valid inputs reach checks that random noise never gets to.</summary>
public static class Fuzz
{
    private static readonly long[] Boundaries =
        [0, 1, -1, 2, 127, 255, 65_535, 1 << 20, 1 << 24, 1 << 30, int.MaxValue, int.MinValue, uint.MaxValue, long.MaxValue, long.MinValue];

    /// <summary>Feeds mutants of valid inputs to a parser, which must accept each or reject it with an expected exception.</summary>
    /// <param name="valid">Inputs that the parser accepts.</param>
    /// <param name="count">The number of mutants. Mutant N is the same on every run.</param>
    /// <param name="parse">Parses an input and asserts what must hold for an accepted one.</param>
    /// <param name="isRejection">Recognizes the expected exceptions; by default, <see cref="InvalidDataException"/>.</param>
    /// <param name="maxBytes">The most memory that one call may allocate on its thread.</param>
    /// <exception cref="InvalidOperationException">A mutant broke a rule, or the mutants were all accepted or all rejected.</exception>
    public static void Run(
        IReadOnlyList<byte[]> valid, int count, Action<byte[]> parse, Func<Exception, bool>? isRejection = null, long maxBytes = 1 << 20)
    {
        foreach (byte[] input in valid) parse(input);
        int rejected = 0;
        for (int seed = 0; seed < count; seed++)
        {
            byte[] mutant = Mutate(valid[seed % valid.Count], new Random(seed));
            long before = GC.GetAllocatedBytesForCurrentThread();
            try
            {
                parse(mutant);
            }
            catch (Exception error)
            {
                if (!(isRejection?.Invoke(error) ?? error is InvalidDataException)) throw Failure(seed, mutant, $"threw {error}");
                rejected++;
            }

            long allocated = GC.GetAllocatedBytesForCurrentThread() - before;
            if (allocated > maxBytes) throw Failure(seed, mutant, $"allocated {allocated} bytes");
        }

        if (rejected == 0 || rejected == count) throw new InvalidOperationException($"{rejected} of {count} mutants were rejected");
    }

    /// <summary>Returns a copy with one to three edits: flipped bits, boundary numbers, other digits, and cut or repeated ranges.</summary>
    public static byte[] Mutate(byte[] input, Random random)
    {
        byte[] bytes = [.. input];
        for (int edits = random.Next(1, 4); edits > 0 && bytes.Length > 0; edits--)
        {
            int at = random.Next(bytes.Length), end = Math.Min(bytes.Length, at + random.Next(1, 17));
            switch (random.Next(9))
            {
                case 0 or 1:
                    bytes[at] ^= (byte)(1 << random.Next(8));
                    break;
                case 2 or 3 or 4:
                    byte[] number = BitConverter.GetBytes(Boundaries[random.Next(Boundaries.Length)]);
                    Array.Copy(number, 0, bytes, at, Math.Min(1 << random.Next(4), bytes.Length - at));
                    break;
                case 5:
                    bytes[at] = random.GetItems("0123456789-.,e\"[{"u8, 1)[0];
                    break;
                case 6:
                    bytes = bytes[..at];
                    break;
                case 7:
                    bytes = [.. bytes[..at], .. bytes[end..]];
                    break;
                default:
                    bytes = [.. bytes[..end], .. bytes[at..]];
                    break;
            }
        }

        return bytes;
    }

    private static InvalidOperationException Failure(int seed, byte[] mutant, string what) =>
        new($"mutant {seed} ({Convert.ToHexString(mutant, 0, Math.Min(mutant.Length, 256))}) {what}");
}
