using MathNet.Numerics.Distributions;
using Skein.Federated.Devices.Privacy.Noise;
using Skein.Federated.Privacy.Noise;

namespace Skein.Federated.Tests.Privacy;

/// <summary>
/// Noise has the distribution that the accountants assume. Each statistical test would refuse a right generator once in a thousand seeds;
/// the seeds are fixed.
/// </summary>
public sealed class NoiseTests
{
    [Fact]
    public void Seeded_noise_is_the_Box_Muller_transform_of_its_words()
    {
        var noise = new GaussianNoise(new Random(1).NextBytes);
        var words = new RandomSource(new Random(1).NextBytes);
        foreach (int length in (int[])[3, 1025, 600])
        {
            float[] values = [.. Enumerable.Repeat(1f, length)];
            noise.AddTo(values, 2);
            foreach (float[] pair in values.Chunk(2))
            {
                double radius = 2 * Math.Sqrt(-2 * Math.Log((words.NextWord() + 1.0) / Math.Pow(2, 64)));
                (double sine, double cosine) = Math.SinCos(2 * Math.PI * (words.NextWord() >> 11) / Math.Pow(2, 53));
                Assert.Equal(((float[])[(float)(1 + (radius * cosine)), (float)(1 + (radius * sine))])[..pair.Length], pair);
            }
        }
    }

    private const double Confidence = 0.999;

    [Fact]
    public void Gaussian_noise_is_normal()
    {
        // An odd number, since they are made in pairs.
        float[] values = new float[100_001];
        Array.Fill(values, 3);

        new GaussianNoise(new Random(1).NextBytes).AddTo(values, standardDeviation: 2);

        // Kolmogorov and Smirnov's greatest distance of the two distributions.
        double distance = values.Order().Index().Max(entry =>
            Math.Abs(((entry.Index + 0.5) / values.Length) - Normal.CDF(3, 2, entry.Item)));
        Assert.InRange(distance * Math.Sqrt(values.Length), 0, Math.Sqrt(-Math.Log((1 - Confidence) / 2) / 2));
    }

    [Theory]
    [InlineData(1)]
    [InlineData(5)]
    [InlineData(40)]
    [Trait("Tier", "Full")]
    public void The_discrete_Gaussian_has_its_probabilities(long variance)
    {
        const int draws = 200_000;
        var noise = new DiscreteGaussian(variance, new Random(2).NextBytes);
        var counts = new Dictionary<int, int>();
        for (int draw = 0; draw < draws; draw++)
        {
            int number = noise.Next();
            counts[number] = counts.GetValueOrDefault(number) + 1;
        }

        int reach = (int)(12 * Math.Sqrt(variance));
        double whole = Enumerable.Range(-reach, (2 * reach) + 1).Sum(Weight);
        int[] common = [.. Enumerable.Range(-reach, (2 * reach) + 1).Where(number => draws * Weight(number) / whole >= 10)];
        double expectedRest = draws * (1 - common.Sum(number => Weight(number) / whole));
        double rest = draws - common.Sum(counts.GetValueOrDefault) - expectedRest;
        double statistic = common.Sum(number =>
            Math.Pow(counts.GetValueOrDefault(number) - (draws * Weight(number) / whole), 2) / (draws * Weight(number) / whole));

        Assert.InRange(statistic + (rest * rest / expectedRest), 0, ChiSquared.InvCDF(common.Length, Confidence));

        double Weight(int number) => Math.Exp(-(double)number * number / (2 * variance));
    }

    [Fact]
    public void The_discrete_Gaussian_of_secure_sums_is_as_wide_as_asked()
    {
        const long variance = 1L << 40;
        var noise = new DiscreteGaussian(variance, new Random(3).NextBytes);

        int[] values = [.. Enumerable.Range(0, 20_000).Select(_ => noise.Next())];

        double squares = values.Sum(static value => (double)value * value) / variance;
        Assert.InRange(
            squares, ChiSquared.InvCDF(values.Length, (1 - Confidence) / 2), ChiSquared.InvCDF(values.Length, (1 + Confidence) / 2));
    }

    [Fact]
    public void Noise_is_another_each_time_unless_a_test_says_otherwise()
    {
        Assert.NotEqual(Draw(null), Draw(null));
        Assert.Equal(Draw(new Random(4).NextBytes), Draw(new Random(4).NextBytes));

        static int Draw(RandomBytes? random) => new DiscreteGaussian(1L << 40, random).Next();
    }

    [Fact]
    public void An_update_is_clipped_to_its_norm()
    {
        float[] longer = [3, 0, -4], within = [0.6f, 0, -0.8f];

        Assert.False(Clipping.ToNorm(longer, 1.5));
        Assert.True(Clipping.ToNorm(within, 1.5));

        Assert.Equal([0.9f, 0, -1.2f], longer.Select(static value => MathF.Round(value, 6)));
        Assert.Equal([0.6f, 0, -0.8f], within);
        Assert.Throws<ArgumentException>(static () => Clipping.ToNorm([1, float.NaN], 1));
        Assert.Throws<ArgumentException>(static () => Clipping.ToNorm([float.PositiveInfinity], 1));
    }

    [Theory]
    [InlineData(0.5)]
    [InlineData(0.8)]
    public void The_adaptive_norm_finds_the_quantile(double quantile)
    {
        var random = new Random(5);
        var norm = new AdaptiveNorm(quantile: quantile, random: random.NextBytes);
        const int clients = 100;
        var recent = new List<double>();
        for (int round = 0; round < 400; round++)
        {
            norm.Update(Enumerable.Range(0, clients).Count(_ => Norm(random.NextDouble()) <= norm.Current), clients, clients);
            if (round >= 200) recent.Add(norm.Current);
        }

        Assert.Equal(Norm(quantile), recent.Average(), 0.05 * Norm(quantile));

        // As updates' norms are: around 5, with some much greater.
        static double Norm(double part) => LogNormal.InvCDF(Math.Log(5), 0.5, part);
    }

    [Fact]
    public void Noise_for_updates_and_count_costs_what_one_noise_does()
    {
        double updates = AdaptiveNorm.NoiseForUpdates(1.2, expected: 100);

        // The count's noise is 5, and a client changes it by 1/2.
        Assert.Equal(Math.Pow(1.2, -2), Math.Pow(updates, -2) + Math.Pow(10, -2), 1e-12);
        Assert.Throws<ArgumentException>(static () => AdaptiveNorm.NoiseForUpdates(1.2, expected: 10));
    }
}
