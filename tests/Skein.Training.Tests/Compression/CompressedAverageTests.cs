using Skein.Collectives;
using Skein.Core.Compression;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using Skein.Training.State;

namespace Skein.Training.Tests.Compression;

[Trait("Tier", "Full")]
public class CompressedAverageTests
{
    private static readonly ParameterSlot[] Places =
    [
        ParameterSlot.Of("first", 0, [40, 30]), ParameterSlot.Of("second", 1200, [37]), ParameterSlot.Of("third", 1237, [5, 3]),
        ParameterSlot.Of("empty", 1252, [1, 0]), ParameterSlot.Of("last", 1252, [1]),
    ];


    private const int Length = 1253;

    public static TheoryData<string, int> Methods
    {
        get
        {
            var data = new TheoryData<string, int>();
            string[] typical = ["qsgd:4", "topk:0.05", "randomk:0.05", "powersgd:2"];
            foreach (CompressionMethod method in CompressionMethod.All.Where(static method => method.Name != "auto"))
            {
                string sample = Array.Find(typical, text => text.Split(':')[0] == method.Name) ?? MethodSamples.Of(method)[0];
                foreach (int ranks in new[] { 1, 2, 3, 4 }) data.Add(sample, ranks);
            }

            return data;
        }
    }

    private static CompressedAverage Make(
        ProcessGroup group, string method, double momentum = 0, int warmup = 0, double? clip = null)
    {
        var options = new CompressionOptions
        {
            Rules = CompressionRules.Parse(method),
            Seed = 3,
            Momentum = momentum,
            WarmupSteps = warmup,
            ClipNorm = clip,
        };
        return new CompressedAverage(group, CompressionSpec.Parse(method), options, Places, Length, index: 2);
    }

    private static float[] Gradients(int rank, int step) => Gradient.Of(Length, (100 * step) + rank);

    [Theory]
    [MemberData(nameof(Methods))]
    public async Task All_ranks_get_the_same_and_twice_the_same(string method, int ranks)
    {
        Task<float[][]> Run() => RankThreads.Run(ranks, group =>
        {
            CompressedAverage average = Make(group, method);
            float[] values = [];
            for (int step = 0; step < 4; step++)
            {
                values = Gradients(group.Rank, step);
                Assert.True(average.Average(values));
                average.FinishStep(true);
            }

            return values;
        });

        float[][] first = await Run();
        Assert.All(first, rank => Assert.Equal(first[0], rank));
        Assert.Equal(first[0], (await Run())[0]);
    }

    [Theory]
    [InlineData("int8", 3)]
    [InlineData("signsgd", 3)]
    [InlineData("topk:0.05", 3)]
    [InlineData("randomk:0.05", 2)]
    [InlineData("powersgd:2", 3)]
    public async Task Over_time_everything_gets_through(string method, int ranks)
    {
        // Error feedback conserves the gradient: the sum of the averages and the residuals is the sum of the
        // mean gradients. With the same gradient in each step, the mean of the averages tends to it as 1/steps.
        const int steps = 400;
        float[][] sums = await RankThreads.Run(ranks, group =>
        {
            CompressedAverage average = Make(group, method);
            var sum = new float[Length];
            for (int step = 0; step < steps; step++)
            {
                float[] values = Gradients(group.Rank, 0);
                average.Average(values);
                average.FinishStep(true);
                for (int i = 0; i < Length; i++) sum[i] += values[i] / steps;
            }

            return sum;
        });
        float[] expected = MeanGradient(ranks, 0);
        double distance = Norm([.. expected.Zip(sums[0], static (a, b) => a - b)]);
        Assert.InRange(distance / Norm(expected), 0, 0.12);
    }

    [Fact]
    public async Task Corrected_QSGD_is_off_by_the_rounding_of_one_step_however_many_are_summed()
    {
        const int Steps = 100, Ranks = 2;
        var options = new CompressionOptions { Rules = CompressionRules.Parse("qsgd:4"), CorrectsQsgd = true };
        float[][] sums = await RankThreads.Run(Ranks, group =>
        {
            var average = new CompressedAverage(group, options.Rules.Common, options, slots: [], Length, index: 0);
            var sum = new float[Length];
            for (int step = 0; step < Steps; step++)
            {
                float[] values = Gradients(group.Rank, 0);
                average.Average(values);
                average.FinishStep(true);
                for (int i = 0; i < Length; i++) sum[i] += values[i];
            }

            return sum;
        });

        // Each pass rounds by less than a seventh of its largest value. Independent errors would add up to about ten times as much.
        float largest = Enumerable.Range(0, Ranks).Max(static rank => Gradients(rank, 0).Max(Math.Abs));
        Assert.All(MeanGradient(Ranks, 0).Zip(sums[0]), pair => Assert.Equal(Steps * pair.First, pair.Second, 2.5 * largest / 7));
    }

    [Theory]
    [MemberData(nameof(Methods))]
    public async Task What_is_sent_and_what_is_kept_make_the_gradient(string method, int ranks)
    {
        // In one step from nothing: the ranks' means of what they sent and of what they kept make the mean gradient. The
        // two passes keep something of the average as well, so the first pass alone is looked at through the kept part.
        (float[] Average, float[] Kept, double Error)[] all = await RankThreads.Run(ranks, group =>
        {
            CompressedAverage average = Make(group, method);
            float[] values = Gradients(group.Rank, 0);
            average.Average(values);
            float[] kept = [.. average.NextResidual];
            average.FinishStep(true);
            return (values, kept, average.Statistics.RelativeError);
        });
        if (method is "topk:0.05" or "randomk:0.05" or "powersgd:2" or "none")
        {
            float[] expected = MeanGradient(ranks, 0);
            for (int i = 0; i < Length; i++)
            {
                double kept = all.Average(rank => (double)rank.Kept[i]);
                Assert.Equal(expected[i], all[0].Average[i] + kept, 1e-6 + (1e-4 * Math.Abs(expected[i])));
            }
        }

        for (int rank = 0; rank < ranks; rank++)
        {
            if (method != "none") Assert.Equal(1, Norm(all[rank].Kept) / Norm(Gradients(rank, 0)) / all[rank].Error, 1e-5);
        }
    }

    [Theory]
    [InlineData("fp16", 0.001)]
    [InlineData("bf16", 0.005)]
    [InlineData("int8", 0.02)]
    [InlineData("qsgd:8", 0.02)]
    [InlineData("none", 1e-6)]
    public async Task The_average_is_close_to_the_mean(string method, double error)
    {
        float[][] all = await RankThreads.Run(3, group =>
        {
            float[] values = Gradients(group.Rank, 7);
            Make(group, method).Average(values);
            return values;
        });
        float[] expected = MeanGradient(3, 7);
        Assert.InRange(Norm([.. expected.Zip(all[0], static (a, b) => a - b)]) / Norm(expected), 0, error);
    }

    [Theory]
    [InlineData("fp16")]
    [InlineData("bf16")]
    [InlineData("int8")]
    [InlineData("qsgd:8")]
    public async Task Averages_of_gradients_of_any_size_are_close_to_the_mean(string method)
    {
        foreach (float size in new[] { 1e-25f, 2e-8f, 1, 40_000, 65_504, 1e30f })
        {
            float[][] all = await RankThreads.Run(4, group =>
            {
                float[] values = Gradients(group.Rank, 7);
                // One rank is far above the others.
                float factor = size / values.Max(MathF.Abs) * (group.Rank == 2 ? 1 : 0.01f);
                foreach (ref float value in values.AsSpan()) value *= factor;
                float[] own = [.. values];
                Assert.True(Make(group, method).Average(values));
                float[] mean = [.. own];
                group.AllReduce(mean.AsSpan(), ReduceOperation.Average);
                Assert.InRange(Norm([.. mean.Zip(values, (a, b) => (a - b) / size)]) / Norm(mean.Select(value => value / size)), 0, 0.03);
                return values;
            });
            Assert.All(all, rank => Assert.Equal(all[0], rank));
        }
    }

    [Fact]
    public async Task Majority_is_the_sign_that_most_ranks_have()
    {
        float[][] all = await RankThreads.Run(3, group =>
        {
            float[] values = Gradients(group.Rank, 1);
            Make(group, "signsgd:majority").Average(values);
            return values;
        });
        for (int i = 0; i < Length; i++)
        {
            int votes = Enumerable.Range(0, 3).Sum(rank => Math.Sign(Gradients(rank, 1)[i]));
            if (votes != 0) Assert.Equal(Math.Sign(votes), all[0][i]);
        }
    }

    [Theory]
    [InlineData("topk:0.05")]
    [InlineData("randomk:0.05")]
    public async Task Momentum_is_corrected_as_on_paper(string method)
    {
        // Algorithm 1 of deep gradient compression, in double and in full: u = m u + g, v = v + u; what is sent leaves both.
        const double momentum = 0.9;
        float[][] averages = await RankThreads.Run(1, group =>
        {
            CompressedAverage average = Make(group, method, momentum);
            double[] u = new double[Length], v = new double[Length];
            for (int step = 0; step < 30; step++)
            {
                float[] values = Gradients(0, step);
                for (int i = 0; i < Length; i++)
                {
                    u[i] = (momentum * u[i]) + values[i];
                    v[i] += u[i];
                }

                average.Average(values);
                average.FinishStep(true);
                for (int i = 0; i < Length; i++)
                {
                    if (values[i] == 0) continue;
                    Assert.Equal(v[i], values[i], 1e-5 + (1e-3 * Math.Abs(v[i])));
                    u[i] = 0;
                    v[i] -= values[i];
                }
            }

            return v.Select(static value => (float)value).ToArray();
        });
        Assert.Contains(averages[0], static value => value != 0);
    }

    [Theory]
    [InlineData("int8")]
    [InlineData("topk:0.05")]
    [InlineData("powersgd:2")]
    [InlineData("signsgd")]
    public async Task A_step_that_does_not_count_leaves_no_trace(string method)
    {
        float[][] all = await RankThreads.Run(2, group =>
        {
            CompressedAverage with = Make(group, method, momentum: 0.9), without = Make(group, method, momentum: 0.9);
            float[] expected = [], actual = [];
            for (int step = 0; step < 6; step++)
            {
                expected = Gradients(group.Rank, step);
                without.Average(expected);
                without.FinishStep(true);
                if (step == 3)
                {
                    float[] bad = Gradients(group.Rank, 50);
                    if (group.Rank == 1) bad[7] = float.NaN;
                    Assert.Equal(group.Rank == 0, with.Average(bad));
                    Assert.All(bad, value => Assert.True(float.IsFinite(value)));
                    with.FinishStep(false);
                }

                actual = Gradients(group.Rank, step);
                with.Average(actual);
                with.FinishStep(true);
                // PowerSGD starts from a better Q after one more average, so only what it keeps is comparable.
                if (!method.StartsWith("powersgd", StringComparison.Ordinal)) Assert.Equal(expected, actual);
            }

            return actual;
        });
        Assert.Equal(all[0], all[1]);
    }

    [Theory]
    [MemberData(nameof(Methods))]
    public async Task Saved_state_goes_on_as_if_nothing_had_been(string method, int ranks) => await RankThreads.Run(ranks, group =>
    {
        CompressedAverage whole = Make(group, method, momentum: 0.5, warmup: 4), first = Make(group, method, momentum: 0.5, warmup: 4);
        for (int step = 0; step < 6; step++)
        {
            float[] expected = Gradients(group.Rank, step), actual = Gradients(group.Rank, step);
            whole.Average(expected);
            whole.FinishStep(true);
            first.Average(actual);
            first.FinishStep(true);
            Assert.Equal(expected, actual);
            CompressedAverage second = Make(group, method, momentum: 0.5, warmup: 4);
            foreach ((StateTensor target, StateTensor saved) in second.State()
                .Zip(first.State(), static (target, saved) => (target, saved)))
            {
                Assert.Equal(saved.Name, target.Name);
                target.Take(saved.Value);
            }

            first = second;
        }

        return true;
    });

    [Fact]
    public async Task State_of_another_rank_is_refused() => await RankThreads.Run(1, group =>
    {
        StateTensor saved = Factors("powersgd:2"), target = Factors("powersgd:4");
        Assert.Equal(
            "'strategy.compression.q.first' has 120 elements here, but 60 are given (Parameter 'values')",
            Assert.Throws<ArgumentException>(() => target.Take(saved.Value)).Message);
        Assert.Throws<InvalidDataException>(() => Reshard.Fill(target, [new PartInMemory(saved)]));
        return true;

        StateTensor Factors(string method) => Make(group, method).State().First(static part => part.Kind == "compression.q");
    });

    [Fact]
    public async Task A_large_gradient_is_clipped_before_it_is_added() => await RankThreads.Run(4, group =>
    {
        float[] values = Gradients(group.Rank, 0);
        CompressedAverage average = Make(group, "topk:1", clip: 0.5);
        average.Average(values);
        // Each rank's share is 0.5 / √4; the average of four such has at most that norm.
        Assert.InRange(Norm(values), 0, 0.25 * 1.001);
        return true;
    });

    [Theory]
    [InlineData("fp16", 1.99)]
    [InlineData("int8", 3.9)]
    [InlineData("qsgd:4", 10)]
    [InlineData("signsgd", 25)]
    public async Task Statistics_count_what_was_sent(string method, double ratio) => await RankThreads.Run(4, group =>
    {
        var average = new CompressedAverage(
            group, CompressionSpec.Parse(method), new CompressionOptions { Rules = CompressionRules.Parse(method) },
            [ParameterSlot.Of("weight", 0, [100, 400])], 40_000, 0);
        average.Average(Gradient.Of(40_000, group.Rank));
        CompressionStatistics statistics = average.Statistics;
        Assert.Equal(2 * 3 * 40_000, statistics.UncompressedBytes);
        Assert.InRange(statistics.Ratio, ratio, ratio * 1.6);
        return true;
    });

    [Fact]
    public async Task Ranks_exchange_qsgd_in_the_shorter_code() => await RankThreads.Run(2, group =>
    {
        // Equal on both ranks, so that the average has the same levels. Rice's code takes 2.86 bits for each, and Elias' 3.46.
        float[] values = [.. Enumerable.Range(0, 40_960).Select(static index => index % 512 == 0 ? 7f : (index % 5) - 2)];
        var average = new CompressedAverage(
            group, CompressionSpec.Parse("qsgd:4"), new CompressionOptions { Rules = CompressionRules.Parse("qsgd:4") },
            [ParameterSlot.Of("weight", 0, [values.Length])], values.Length, 0);
        average.Average(values);
        Assert.Equal(32 / 2.86, average.Statistics.Ratio, tolerance: 0.3);
        return true;
    });

    private static float[] MeanGradient(int ranks, int step)
    {
        float[][] all = [.. Enumerable.Range(0, ranks).Select(rank => Gradients(rank, step))];
        return [.. Enumerable.Range(0, Length).Select(i => all.Average(rank => rank[i]))];
    }

    private static double Norm(IEnumerable<float> values) => Math.Sqrt(values.Sum(static value => (double)value * value));

    [Fact]
    public async Task What_methods_have_kept_is_sent_after_they_are_exchanged() => await RankThreads.Run(3, group =>
    {
        CompressedAverage average = Make(group, "topk:0.05");
        double[] sent = new double[Length], expected = new double[Length];
        foreach ((int step, string method) in new[] { "topk:0.05", "int8", "signsgd", "powersgd:2", "none", "none" }.Index())
        {
            average.SwitchMethod(CompressionSpec.Parse(method));
            float[] values = Gradients(group.Rank, step);
            average.Average(values);
            average.FinishStep(true);
            float[][] all = [.. Enumerable.Range(0, 3).Select(rank => Gradients(rank, step))];
            for (int i = 0; i < Length; i++)
            {
                sent[i] += values[i];
                for (int rank = 0; rank < 3; rank++) expected[i] += all[rank][i] / 3;
            }
        }

        for (int i = 0; i < Length; i++) Assert.Equal(expected[i], sent[i], 1e-5);
        return true;
    });
}
