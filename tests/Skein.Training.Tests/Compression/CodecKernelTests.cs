using Skein.Training.Compression.Codecs;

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
    [InlineData(0)]
    [InlineData(2)]
    [InlineData(127)]
    public void Elias_codes_of_every_length_are_read_back(int largest)
    {
        var random = new SplitMix64(largest, 0);
        for (int count = 0; count < 200; count++)
        {
            sbyte[] numbers = [.. Enumerable.Range(0, count).Select(_ => (sbyte)(random.Next((2 * largest) + 1) - largest))];
            var code = new byte[2 * count];
            var read = new sbyte[count];

            EliasGamma.Read(code.AsSpan(0, EliasGamma.Write(numbers, code)), read);

            Assert.Equal(numbers, read);
        }
    }
}
