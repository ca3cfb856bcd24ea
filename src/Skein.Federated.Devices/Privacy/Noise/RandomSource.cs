using System.Buffers.Binary;

namespace Skein.Federated.Devices.Privacy.Noise;

/// <summary>
/// Fills memory with random bytes. Privacy requires a cryptographic generator, such as
/// <see cref="RandomNumberGenerator.Fill"/>; seeded generators are for reproducible tests.
/// </summary>
/// <param name="destination">The memory to fill.</param>
internal delegate void RandomBytes(Span<byte> destination);

/// <summary>Draws numbers from a buffered source of random bytes. Not thread-safe.</summary>
internal sealed class RandomSource(RandomBytes? bytes)
{
    // Each call of the system's generator is slow. A seeded one may serve several sources, so its results depend on the size.
    private const int SystemBuffer = 32768, SeededBuffer = 4096;

    private readonly byte[] fetched = new byte[bytes is null ? SystemBuffer : SeededBuffer];
    private int used = int.MaxValue;

    /// <summary>The source of the bytes.</summary>
    public RandomBytes Fill { get; } = bytes ?? RandomNumberGenerator.Fill;

    /// <summary>Returns true with that probability.</summary>
    public bool NextIsBelow(double probability) => (NextWord() >> 11) < probability * (1L << 53);

    /// <summary>Returns 64 random bits.</summary>
    public ulong NextWord()
    {
        Refill();
        ulong word = BinaryPrimitives.ReadUInt64LittleEndian(fetched.AsSpan(used));
        // What was drawn tells what the noise was.
        fetched.AsSpan(used, sizeof(ulong)).Clear();
        used += sizeof(ulong);
        return word;
    }

    /// <summary>Fills memory with the words that <see cref="NextWord"/> would return one by one.</summary>
    internal void NextWords(Span<ulong> words)
    {
        for (Span<byte> rest = MemoryMarshal.AsBytes(words); !rest.IsEmpty;)
        {
            Refill();
            Span<byte> taken = fetched.AsSpan(used, Math.Min(rest.Length, fetched.Length - used));
            taken.CopyTo(rest);
            taken.Clear();
            used += taken.Length;
            rest = rest[taken.Length..];
        }
    }

    /// <summary>Returns a number from 0 to below the bound, each with exactly the same probability.</summary>
    public UInt128 NextBelow(UInt128 bound)
    {
        if (bound == 1) return 0;
        int spare = (int)UInt128.LeadingZeroCount(bound - 1);
        while (true)
        {
            UInt128 number = spare >= 64 ? NextWord() : new UInt128(NextWord(), NextWord());
            number &= UInt128.MaxValue >> spare;
            if (number < bound) return number;
        }
    }

    private void Refill()
    {
        if (used < fetched.Length) return;
        Fill(fetched);
        used = 0;
    }
}
