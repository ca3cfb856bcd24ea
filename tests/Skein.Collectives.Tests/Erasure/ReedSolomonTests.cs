using Skein.Core.Erasure;

namespace Skein.Collectives.Tests.Erasure;

[Trait("Kind", "Numeric")]
public sealed class ReedSolomonTests
{
    [Fact]
    public void Products_are_those_of_polynomials()
    {
        // All bytes, behind an odd offset, and a rest that fills no vector.
        byte[] values = [.. Enumerable.Range(0, 256 + 87).Select(static i => (byte)i)];
        for (int factor = 0; factor < 256; factor++)
        {
            byte[] sum = [.. values.Select(static value => (byte)(value * 7))];
            ReedSolomon.Add(sum.AsSpan(1), values.AsSpan(1), (byte)factor);
            Assert.Equal(values.Select((value, i) => (byte)((value * 7) ^ (i == 0 ? 0 : Product(value, factor)))), sum);
        }
    }

    [Theory]
    [InlineData(1, 3)]
    [InlineData(2, 1)]
    [InlineData(3, 3)]
    [InlineData(5, 2)]
    [InlineData(4, 4)]
    public void Any_lost_blocks_are_rebuilt(int data, int parity)
    {
        var code = new ReedSolomon(data, parity);
        var random = new Random(data);
        // One has nothing, one a byte; the others differ in length too.
        int[] lengths = [.. Enumerable.Range(0, data).Select(static i => i < 2 ? i : 40 * i)];
        int longest = lengths.Max();
        byte[][] blocks = [.. lengths.Select(length => RandomBytes(random, length))];
        blocks = [.. blocks, .. Enumerable.Range(data, parity)
            .Select(block => Sum(code, block, [.. Enumerable.Range(0, data)], blocks, longest))];

        for (int kept = 0; kept < 1 << blocks.Length; kept++)
        {
            int[] there = [.. Enumerable.Range(0, blocks.Length).Where(block => (kept >> block & 1) == 1)];
            if (there.Length != data) continue;
            foreach (int lost in Enumerable.Range(0, blocks.Length).Except(there))
            {
                byte[] rebuilt = Sum(code, lost, there, blocks, longest);
                Assert.Equal(blocks[lost], rebuilt[..blocks[lost].Length]);
                Assert.All(rebuilt[blocks[lost].Length..], static padding => Assert.Equal(0, padding));
            }
        }
    }

    [Fact]
    public void The_largest_code_rebuilds_what_it_lost()
    {
        var code = new ReedSolomon(200, 56);
        var random = new Random(1);
        byte[][] blocks = [.. Enumerable.Range(0, 200).Select(_ => RandomBytes(random, 3))];
        int[] data = [.. Enumerable.Range(0, 200)];
        blocks = [.. blocks, .. Enumerable.Range(200, 56).Select(block => Sum(code, block, data, blocks, 3))];
        int[] order = [.. Enumerable.Range(0, 256)];
        random.Shuffle(order);
        foreach (int lost in order[200..203]) Assert.Equal(blocks[lost], Sum(code, lost, order[..200], blocks, 3));
    }

    [Fact]
    public void Parity_of_one_block_is_a_copy() => Assert.Equal([1], new ReedSolomon(1, 3).Factors(3, [0]));

    [Fact]
    public void Blocks_that_are_too_few_or_too_many_are_refused()
    {
        Assert.Throws<ArgumentOutOfRangeException>(static () => new ReedSolomon(200, 57));
        Assert.Throws<ArgumentOutOfRangeException>(static () => new ReedSolomon(2, 1).Factors(3, [0, 1]));
        Assert.Throws<ArgumentException>(static () => new ReedSolomon(2, 1).Factors(1, [0, 0]));
    }

    private static byte[] Sum(ReedSolomon code, int block, int[] from, byte[][] blocks, int length)
    {
        var sum = new byte[length];
        foreach ((int other, byte factor) in from.Zip(code.Factors(block, from))) ReedSolomon.Add(sum, blocks[other], factor);
        return sum;
    }

    private static byte[] RandomBytes(Random random, int length)
    {
        var bytes = new byte[length];
        random.NextBytes(bytes);
        return bytes;
    }

    // Bit by bit, modulo x^8 + x^4 + x^3 + x + 1.
    private static int Product(int a, int b)
    {
        int product = 0;
        for (int bit = 7; bit >= 0; bit--)
        {
            product <<= 1;
            if (product > 255) product ^= 0b1_0001_1011;
            if ((b >> bit & 1) == 1) product ^= a;
        }

        return product;
    }
}
