using Skein.Preprocessing.Images;

namespace Skein.Data.Tests.Images;

[Trait("Kind", "Numeric")]
public sealed class BilinearResizeTests
{
    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    [InlineData(4)]
    public void The_kernels_give_the_bits_of_the_filters_definition(int channels)
    {
        var random = new Random(channels);
        int[] sides = [1, 2, 3, 5, 8, 17, 32, 75];
        for (int trial = 0; trial < 60; trial++)
        {
            int[] size = random.GetItems(sides, 4);   // the old and the new height and width
            var source = new byte[size[0] * size[1] * channels];
            if (trial % 10 == 0) source.AsSpan().Fill(byte.MaxValue);
            else random.NextBytes(source);
            var actual = new byte[size[2] * size[3] * channels];

            if (channels == 4) BilinearResize.Apply(source, size[0], size[1], actual, size[2], size[3]);
            else BilinearResize.Fit(source, size[0], size[1], range: null, actual, size[2], size[3]);

            byte[] narrowed = ResizeAxis(source, size[1], size[3], channels);
            Assert.Equal(ResizeAxis(narrowed, size[0], size[2], size[3] * channels), actual);
        }
    }

    // Resizes the middle axis of [outer, length, inner].
    private static byte[] ResizeAxis(byte[] source, int length, int newLength, int inner)
    {
        double scale = (double)length / newLength;
        var result = new byte[source.Length / length * newLength];
        for (int i = 0; i < newLength; i++)
        {
            double center = (i + 0.5) * scale;
            double[] weights =
                [.. Enumerable.Range(0, length).Select(k => Math.Max(0, 1 - (Math.Abs(k + 0.5 - center) / Math.Max(1, scale))))];
            double total = weights.Sum();
            for (int line = 0; line < source.Length / length; line++)
            {
                (int outer, int at) = Math.DivRem(line, inner);
                int sum = 1 << 21;
                for (int k = 0; k < length; k++)
                {
                    sum += source[(((outer * length) + k) * inner) + at] * (int)((weights[k] / total * (1 << 22)) + 0.5);
                }

                result[(((outer * newLength) + i) * inner) + at] = (byte)(sum >> 22);
            }
        }

        return result;
    }
}
