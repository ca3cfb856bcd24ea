using Skein.Collectives;
using Skein.Training.Strategies.Auto;

namespace Skein.Training.Tests;

/// <summary>The choices of the automatic strategy on a cluster whose times are computed, not measured.</summary>
public sealed class SyncChooserTests
{
    private static readonly LinkSpeed Fast = new(50e-6, 1.25e9), Medium = new(100e-6, 56e6), Slow = new(5e-3, 5.6e6);

    [Fact]
    public Task A_fast_link_stays_exact_however_long_the_ranks_wait_for_each_other() => RunAsync(cluster =>
    {
        cluster.Link = Fast;
        cluster.Jitter = 0.5 * Cluster.Compute;
        cluster.Train(2000);
        Assert.Equal([SyncMethod.Exact], cluster.Methods.Distinct());
    });

    [Fact]
    public Task Compression_is_preferred_to_local_steps_where_it_reaches_the_floor() => RunAsync(cluster =>
    {
        // An exact step would take 0.1 s more, and one with int8 can hide its 0.027 s.
        cluster.Link = Medium;
        cluster.Train(2000);
        Assert.Equal((SyncMethod.Int8, 1), (cluster.Methods[^1].Compression, cluster.Methods[^1].LocalSteps));
    });

    [Fact]
    public void The_results_of_Muon_count_for_every_method_but_local_steps()
    {
        var without = new SyncCosts(Cluster.Ranks, GradientBytes: 4_000_000, Slow, Cluster.Compute);
        SyncCosts with = without with { ResultBytes = 560_000 };

        Assert.All(without.ListMethods(maxLocalSteps: 2), method =>
            Assert.Equal(method.IsLocal ? 0 : 1, with.PredictSlowdown(method) - without.PredictSlowdown(method), 9));
    }

    [Fact]
    public Task The_interval_grows_with_the_fit_until_the_link_is_hidden() => RunAsync(cluster =>
    {
        cluster.Link = Slow;
        cluster.Train(2000);
        Assert.All(cluster.Methods.Index(), static step => Assert.InRange(step.Item.LocalSteps, 1, Math.Max(1, step.Index / 8)));
        // A round's synchronization takes 0.29 s, which is below a tenth of 32 steps, but not of 16.
        Assert.Equal(32, cluster.Methods[^1].LocalSteps);
        Assert.Null(cluster.Chooser.Restraint);
    });

    [Fact]
    public Task A_short_fit_with_Adam_only_compresses_and_says_why() => RunAsync(cluster =>
    {
        cluster.Link = Slow;
        cluster.Fit = cluster.Fit with { HasPlainSgd = false };
        cluster.Train(250);
        Assert.DoesNotContain(cluster.Methods, static method => method.IsLocal);
        Assert.Equal(SyncMethod.Qsgd, cluster.Methods[^1].Compression);
        Assert.Contains("adaptive optimizer", cluster.Chooser.Restraint, StringComparison.Ordinal);
    });

    [Fact]
    public Task Waits_that_every_method_has_do_not_lead_back_to_one_that_sends_more() => RunAsync(cluster =>
    {
        cluster.Link = Slow with { BytesPerSecond = 12e6 };
        cluster.Jitter = Cluster.Compute;
        cluster.Fit = cluster.Fit with { HasPlainSgd = false };
        cluster.Train(250);
        Assert.Single(cluster.Methods.SkipWhile(static method => method.Compression != SyncMethod.Qsgd).Distinct());
    });

    [Fact]
    public Task A_passing_disturbance_does_not_end_local_steps() => RunAsync(cluster =>
    {
        cluster.Link = Slow with { BytesPerSecond = 20e6, Latency = 0.02 };
        cluster.Fit = cluster.Fit with { HasPlainSgd = false };
        cluster.Train(300);
        cluster.Jitter = Cluster.Compute;
        cluster.Train(6);
        cluster.Jitter = 0;
        cluster.Train(100);
        Assert.All(cluster.Methods[280..], static method => Assert.Equal(2, method.LocalSteps));
    });

    [Fact]
    public Task The_choice_follows_the_link_in_both_directions_and_ignores_noise() => RunAsync(cluster =>
    {
        cluster.Link = Fast;
        cluster.Train(500);
        cluster.Link = Slow;
        cluster.Train(1000);
        SyncMethod slow = cluster.Methods[^1];
        Assert.True(slow.IsLocal);

        cluster.Link = Slow with { BytesPerSecond = 1.2 * Slow.BytesPerSecond };
        cluster.Train(2000);
        Assert.Equal([slow], cluster.Methods[^2000..].Distinct());

        cluster.Link = Fast;
        cluster.Train(1000);
        Assert.Equal(SyncMethod.Exact, cluster.Methods[^1]);
    });

    [Fact]
    public Task Local_steps_end_when_averaging_raises_the_loss() => RunAsync(cluster =>
    {
        cluster.Link = Slow with { Latency = 0.1 };
        cluster.HarmfulLocalSteps = 8;
        cluster.Train(2000);
        Assert.Equal(4, cluster.Methods[^1].LocalSteps);
        Assert.Contains("8 local steps", cluster.Chooser.Restraint, StringComparison.Ordinal);
    });

    [Fact]
    public Task Without_mixed_samples_or_compression_it_stays_exact_and_says_why() => RunAsync(
        cluster =>
        {
            cluster.Link = Slow;
            cluster.Fit = cluster.Fit with { Obstacle = "not shuffled" };
            cluster.Train(500);
            Assert.All(cluster.Methods, static method => Assert.True(method.IsExact));
            Assert.Contains("shuffled", cluster.Chooser.Restraint, StringComparison.Ordinal);
        },
        canCompress: false);

    [Fact]
    public void A_round_of_slow_steps_stays_short_enough_to_save_after_a_signal()
    {
        var costs = new SyncCosts(Ranks: 4, GradientBytes: 44_000_000, Slow with { Latency = 1 }, ComputeSeconds: 1);
        Assert.Equal(8, costs.Choose(SyncCosts.MaxLocalSteps).LocalSteps);
    }

    [Fact]
    public void A_batch_that_uses_most_of_an_embedding_table_needs_local_steps()
    {
        var costs = new SyncCosts(Ranks: 4, GradientBytes: 1000, Medium, ComputeSeconds: 0.1) { EmbeddingBytes = 8 << 20 };
        Assert.True((costs with { UsedRowBytes = 50_000 }).Choose(SyncCosts.MaxLocalSteps).IsExact);
        Assert.True((costs with { UsedRowBytes = 7 << 20 }).Choose(SyncCosts.MaxLocalSteps).IsLocal);
    }

    [Theory]
    [InlineData("int8 0 0")]
    [InlineData("topk:0.5 1 0")]
    [InlineData("int8")]
    public void A_damaged_record_is_refused(string text) => Assert.Throws<InvalidDataException>(() => SyncMethod.Parse(text));

    private static async Task RunAsync(Action<Cluster> test, bool canCompress = true)
    {
        List<SyncMethod>[] methods = await RankThreads.Run(Cluster.Ranks, group =>
        {
            var cluster = new Cluster(group, canCompress);
            test(cluster);
            return cluster.Methods;
        });
        Assert.All(methods, rank => Assert.Equal(methods[0], rank));
    }

    /// <summary>Four hosts that train a model of 4 MB, where half of a step's computation can hide a transfer.</summary>
    private sealed class Cluster
    {
        public const int Ranks = 4;
        public const double Compute = 0.1;
        private const int Bytes = 4_000_000;

        private readonly int rank;
        private SyncMethod method = SyncMethod.Exact;
        private int unsynchronized;

        public Cluster(ProcessGroup group, bool canCompress)
        {
            rank = group.Rank;
            Chooser = new SyncChooser(group, new SyncCosts(Ranks, Bytes, Fast, 0) { CanCompress = canCompress }, () => Link);
        }

        public SyncChooser Chooser { get; }

        public LinkSpeed Link { get; set; } = Fast;

        public double Jitter { get; set; }

        public FitTraits Fit { get; set; } = new(Obstacle: null, HasPlainSgd: true);

        public int HarmfulLocalSteps { get; set; } = int.MaxValue;

        public List<SyncMethod> Methods { get; } = [];

        public void Train(int steps)
        {
            for (int step = 0; step < steps; step++)
            {
                if (unsynchronized == 0) method = Chooser.Review(method, Methods.Count, Fit);
                bool isDamaged = unsynchronized == 0 && method.LocalSteps >= HarmfulLocalSteps;
                double loss = (isDamaged ? 2 : 1) + (0.1 * Math.Sin((7 * Methods.Count) + rank));
                unsynchronized = (unsynchronized + 1) % method.LocalSteps;
                Chooser.AddStep(Compute, Jitter + ComputeWait(), loss, endsRound: method.IsLocal && unsynchronized == 0);
                Methods.Add(method);
            }
        }

        private double ComputeWait()
        {
            double ratio = method.Compression.Name switch { "int8" => 4, "qsgd" => 12, _ => 1 };
            double transfer = (1.5 * Bytes / ratio / Link.BytesPerSecond) + (4 * Link.Latency);
            if (method.IsLocal) return unsynchronized == 0 ? transfer : 0;
            return Math.Max(0, transfer - (Compute / 2));
        }
    }
}
