using Skein.Core.Compression.Codecs;
using Skein.Core.Numerics;
using Skein.Training.Compression;

namespace Skein.Training.Tests;

public sealed class CodecKernelTests
{
    [Theory]
    [InlineData(-7f, 7f)]
    [InlineData(float.NegativeInfinity, float.PositiveInfinity)]
    [InlineData(float.NaN, float.NaN)]
    public void The_largest_magnitude_is_found_at_every_index(float value, float expected)
    {
        for (int index = 0; index < 37; index++)
        {
            float[] values = [.. Enumerable.Repeat(2f, 37)];
            values[index] = value;
            Assert.Equal(expected, Magnitude.FindLargest(values));
        }
    }

    [Theory]
    [InlineData("elias", 0)]
    [InlineData("elias", 2)]
    [InlineData("elias", 127)]
    [InlineData("rice", 1)]
    [InlineData("rice", 7)]
    public void Prefix_codes_of_every_length_are_counted_and_read_back(string name, int largest)
    {
        PrefixCode code = name == "rice" ? PrefixCode.Rice : PrefixCode.EliasGamma;
        var random = new SplitMix64(largest, 0);
        for (int count = 0; count < 200; count++)
        {
            sbyte[] numbers = [.. Enumerable.Range(0, count).Select(_ => (sbyte)(random.Next((2 * largest) + 1) - largest))];
            int bits = numbers.Select(static number => number >= 0 ? 2 * number : (-2 * number) - 1)
                .Sum(ordinal => name == "rice" ? 2 + (ordinal / 2) : 1 + (2 * int.Log2(ordinal + 1)));
            var bytes = new byte[2 * count];
            var read = new sbyte[count];

            int length = code.Write(numbers, bytes);
            code.Read(bytes.AsSpan(0, length), read);

            Assert.Equal(numbers, read);
            Assert.Equal(bits, code.CountBits(numbers));
            Assert.Equal((bits + 7) / 8, length);
            if (count == 0) continue;
            Assert.Throws<InvalidDataException>(() => code.Read(bytes.AsSpan(0, length - 1), read));
            Assert.Throws<InvalidDataException>(() => code.Read([.. bytes[..length], 0], read));
        }
    }

    [Fact]
    public void Elias_codes_keep_the_bits_that_earlier_releases_read()
    {
        // From the lowest bit on: 1 for 0, 010 for -1, 011 for 1, 00100 for -2, and 00110 for 2.
        byte[] expected = [0b0_110_010_1, 0b1100_0010, 0b0];
        var bytes = new byte[8];

        int length = PrefixCode.EliasGamma.Write([0, -1, 1, -2, 2], bytes);

        Assert.Equal(expected, bytes[..length]);
    }

    [Fact]
    public void Rice_codes_shorten_a_payload_without_changing_its_values()
    {
        var random = new SplitMix64(1, 0);
        // A fifth of the levels each from -2 to 2, beside one value in each block that sets the scale.
        float[] values = [.. Enumerable.Range(0, 4096).Select(index => index % 512 == 0 ? 7f : random.Next(5) - 2)];
        Codec codec = CompressionSpec.Parse("qsgd:4").CreateCodec(seed: 0);
        var payload = new byte[codec.MaxEncodedLength(values.Length)];
        var decoded = new float[values.Length];

        int length = codec.Encode(values, payload);
        codec.Decode(payload.AsSpan(0, length), decoded);

        Assert.Equal(values, decoded);
        // Elias' codes would take 1, 3, 3, 5 and 5 bits, and Rice's take 2, 2, 3, 3 and 4. The scales add 0.06.
        Assert.Equal(2.86, 8.0 * length / values.Length, tolerance: 0.1);
    }
}
