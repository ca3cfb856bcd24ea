using Skein.Core.Numerics;

namespace Skein.Training.Tests;

[Trait("Kind", "Numeric")]
public sealed class Crc32CTests
{
    [Fact]
    public void It_is_the_published_one() => Assert.Equal(0xE3069283, Crc32C.Of("123456789"u8));

    [Theory]
    [InlineData(6143)]
    [InlineData(6144)]
    [InlineData(20_011)]
    public void Stretches_that_are_summed_at_once_make_the_sum_of_all(int length)
    {
        var bytes = new byte[length];
        new Random(length).NextBytes(bytes);
        uint sum = uint.MaxValue;
        for (int bit = 0; bit < length * 8; bit++)
        {
            if (bit % 8 == 0) sum ^= bytes[bit / 8];
            sum = (sum >> 1) ^ ((sum & 1) * 0x82F63B78);
        }

        Assert.Equal(~sum, Crc32C.Of(bytes));
        Assert.Equal(~sum, Crc32C.Of(bytes.AsSpan(1001), Crc32C.Of(bytes.AsSpan(0, 1001))));
    }
}
