using Skein.Collectives;
using Skein.Training.Compression;
using Skein.Training.Data;
using Skein.Training.Elastic;
using Skein.Training.Loop.Balancing;
using Skein.Training.Strategies;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Batch shares that follow speeds. All times are made up.</summary>
public sealed class BalanceTests : IDisposable
{
    private const int Batch = 20;

    // The last batch of an epoch has 9 samples.
    private readonly InMemoryDataset data = Models.Data(count: 149);

    /// <summary>Returns the seconds that a rank computes in a step.</summary>
    private delegate double Timing(int rank, StepInfo step);

    public void Dispose() => data.Dispose();

    [Theory]
    [InlineData("ddp", 1)]
    [InlineData("overlap", 2)]
    [InlineData("zero1", 1)]
    [InlineData("zero2", 3)]
    [InlineData("zero3", 9)]
    [Trait("Tier", "Full")]
    public async Task Unequal_shares_give_the_losses_of_one_process(string kind, int accumulation)
    {
        Fit alone = await Baseline.OnceAsync(() => TrainAsync(new SingleProcess(), new()));
        var settings = new Settings { Timing = SlowFirstRank, Accumulation = accumulation, Prefetches = true };

        Fit[] ranks = await RankThreads.Run(3, group => TrainAsync(Strategies.Create(kind, group), settings));

        Assert.Equal([7, 7, 6], ranks.Select(static rank => rank.Samples[14]));
        // Speeds of 1, 4.5 and 4.5, also in the last batch of an epoch.
        Assert.Equal([1, 4, 4], ranks.Select(static rank => rank.Samples[15]));
        Assert.Equal([2, 9, 9], ranks.Select(static rank => rank.Samples[16]));
        Models.AssertClose(alone.Losses, ranks[0].Losses, 1e-5);
        Assert.All(ranks, rank => Assert.Equal(ranks[0].Parameters, rank.Parameters));
    }

    [Fact]
    public async Task Compressed_gradients_are_weighted_by_the_shares()
    {
        Fit alone = await TrainAsync(new SingleProcess(), new());
        var options = new DataParallelOptions { Compression = new CompressionOptions { Rules = CompressionRules.Parse("fp16") } };

        Fit[] ranks = await RankThreads.Run(3, group => TrainAsync(new DataParallel(group, options), new() { Timing = SlowFirstRank }));

        Assert.Equal(2, ranks[0].Samples[16]);
        Models.AssertClose(alone.Losses, ranks[0].Losses, 1e-3);
    }

    [Fact]
    public async Task Local_sgd_with_one_local_step_is_gradient_descent_on_the_whole_batch()
    {
        var settings = new Settings { DropsLast = true };
        Fit alone = await TrainAsync(new SingleProcess(), settings);

        Fit[] ranks = await RankThreads.Run(
            2, group => TrainAsync(new LocalSgd(group, new() { LocalSteps = 1 }), settings with { Timing = SlowFirstRank }));

        Assert.Equal([3, 17], ranks.Select(static rank => rank.Samples[^1]));
        Models.AssertClose(alone.Parameters, ranks[0].Parameters, 1e-4, 1e-6);
    }

    [Fact]
    public async Task Local_sgd_validates_the_weighted_mean_that_it_ends_with()
    {
        var settings = new Settings { Timing = SlowFirstRank, Validates = true };

        Fit[] ranks = await RankThreads.Run(2, group => TrainAsync(new LocalSgd(group, new() { LocalSteps = 1000 }), settings));

        Assert.Equal(ranks[0].FinalLoss, ranks[0].ValidationLoss!.Value, 1e-6);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Shares_converge_despite_a_fixed_cost_and_return_when_the_rank_recovers()
    {
        // At half speed, 2 * (4 + 4) = 4 + 12. Shares in proportion to the speeds would be 5.3 and 10.7.
        var settings = new Settings { BatchSize = 16, Epochs = 12, DropsLast = true, Timing = Measure };

        Fit[] ranks = await RankThreads.Run(2, group => TrainAsync(new DataParallel(group), settings));

        Assert.Equal([8, 5, 4], ranks[1].Samples.Take(60).Distinct());
        Assert.Equal(8, ranks[1].Samples[^1]);

        static double Measure(int rank, StepInfo step) => (rank == 1 && step.Step <= 60 ? 2 : 1) * (4 + step.OwnSamples);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Noise_moves_no_share_and_equal_ranks_rarely_communicate_about_it()
    {
        var settings = new Settings { Epochs = 20 };
        Fit[] plain = await RankThreads.Run(2, group => TrainAsync(new DataParallel(group), settings, group));

        Fit[] timed = await RankThreads.Run(2, group => TrainAsync(new DataParallel(group), settings with { Timing = Measure }, group));

        Assert.Equal(plain[0].Parameters, timed[0].Parameters);
        // After 15 steps, and after twice and four times as many further ones.
        Assert.Equal(3, plain[0].Bytes.Zip(timed[0].Bytes).Skip(1).Count(static step => step.First != step.Second));

        // One rank is a little slower, has frequent outliers, and twice stalls for many steps.
        static double Measure(int rank, StepInfo step)
        {
            bool isStalled = step.Step % 4 == 0 || step.Step is <= 9 or (> 50 and <= 70);
            double factor = isStalled ? 5 : 1.12;
            return rank == 0 ? 0.01 * step.OwnSamples * factor : 0.01 * step.OwnSamples;
        }
    }

    [Fact]
    public void Relieving_a_slow_rank_shifts_no_samples_among_similar_ones()
    {
        BatchPartition equal = BatchPartition.CreateEqual(total: 100, ranks: 4, min: 1);
        double[] costs = [0.9, 1, 1.1, 3];

        var review = new SpeedReview(Array.ConvertAll(costs, static cost => new[] { cost, cost, cost, 75 }));

        Assert.Equal([30, 30, 30, 10], review.Propose(equal).Counts);
    }

    [Theory]
    [InlineData(true, 3)]
    [InlineData(false, 10)]
    public async Task A_brief_measurement_moves_the_shares_only_if_balancing_was_requested(bool isRequested, int expected)
    {
        var settings = new Settings { Timing = static (rank, step) => SlowFirstRank(rank, step) / 1e5, IsAutomatic = !isRequested };

        Fit[] ranks = await RankThreads.Run(2, group => TrainAsync(new DataParallel(group), settings));

        Assert.Equal(expected, ranks[0].Samples[16]);
    }

    [Fact]
    public async Task Brief_measurements_that_agree_add_up_to_a_full_one()
    {
        // The first 15 steps take 0.675 s.
        var settings = new Settings { Timing = static (rank, step) => SlowFirstRank(rank, step) / 1000, IsAutomatic = true, Epochs = 5 };

        Fit[] ranks = await RankThreads.Run(2, group => TrainAsync(new DataParallel(group), settings));

        Assert.Equal([new(30, "batch_shares", "3,17")], ranks[0].Choices);
    }

    [Fact]
    public async Task A_fit_that_follows_the_recorded_shares_has_the_same_bits()
    {
        Fit[] timed = await RankThreads.Run(3, group => TrainAsync(new DataParallel(group), new() { Timing = SlowFirstRank }));

        Fit[] followed = await RankThreads.Run(3, group =>
        {
            var strategy = new DataParallel(group);
            strategy.Choices.Replay(timed[0].Choices);
            return TrainAsync(strategy, new() { Prefetches = true });
        });

        Assert.Equal([new(15, "batch_shares", "2,9,9")], timed[0].Choices);
        Assert.Equal(timed[0].Samples, followed[0].Samples);
        Assert.Equal(timed[0].Parameters, followed[0].Parameters);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task The_survivors_of_a_loss_balance_again()
    {
        var settings = new Settings { Epochs = 6 };
        Fit alone = await TrainAsync(new SingleProcess(), settings);
        await using var job = new ThreadJob(3, new ElasticSize(2, 3));

        (IReadOnlyList<float> Losses, double[] Shares)[] survivors = await job.RunAsync(RunWorkerAsync, restarts: false);

        Assert.Equal([0.15, 0.85], survivors[0].Shares);
        Models.AssertClose(alone.Losses, survivors[0].Losses, 1e-5);

        async Task<(IReadOnlyList<float>, double[])> RunWorkerAsync(ProcessGroupOptions options)
        {
            await using var elastic = new ElasticTrainer<(Tensor, Tensor)>(
                group => CreateTrainer(new DataParallel(group), settings with { Timing = SlowFirstRank }, EndStep), options);
            TrainingReport report = await elastic.FitAsync(data, settings.Epochs);
            return (report.LossHistory, elastic.Trainer!.Core.Balancer.ComputeFractions());

            void EndStep(StepInfo step)
            {
                if (options.Rank == 2 && step.Step == 20) throw new ThreadJob.Death();
            }
        }
    }

    [Fact]
    public void Batch_normalization_keeps_its_fewest_samples_and_every_sample_has_one_rank()
    {
        BatchPartition shares = BatchPartition.CreateEqual(total: 14, ranks: 3, min: 2).FitTo([100, 1, 2], 14);
        var sampler = new DistributedSampler(count: 28, batchSize: 14, rank: 2, worldSize: 3);

        Assert.Equal([2, 8, 4], shares.Counts);
        Assert.Equal(new SampleRange(24, 4, 14), shares.Replace(sampler.LocalBatch(1), rank: 2));
        Assert.Equal(2, shares.ScaleTo(2).Counts.Sum());
        Assert.Throws<InvalidDataException>(() => shares.Parse("7,7"));
    }

    [Theory]
    [InlineData("gossip", "Gossip")]
    [InlineData("shards", "dataset of its own")]
    [InlineData("stream", "stream")]
    public Task What_cannot_be_balanced_is_refused_by_name(string kind, string named) => RankThreads.Run(2, async group =>
    {
        using Strategy strategy = kind == "gossip" ? new Gossip(group) : new DataParallel(group);
        Trainer trainer = CreateTrainer(strategy, new() { Timing = SlowFirstRank }, null);
        var stream = new IterableDataset<(Tensor, Tensor)>(Array.Empty<(Tensor, Tensor)>(), static _ => 1);

        var error = await Assert.ThrowsAsync<NotSupportedException>(
            () => kind == "stream" ? trainer.FitAsync(stream) : trainer.FitAsync(kind == "shards" ? data.OfThisRank() : data));

        Assert.Matches($"^Balance .*{named}", error.Message);
        return true;
    });

    private static double SlowFirstRank(int rank, StepInfo step) => step.OwnSamples * (rank == 0 ? 4.5 : 1);

    private Trainer CreateTrainer(Strategy strategy, Settings settings, Action<StepInfo>? completed)
    {
        var trainer = new Trainer(Models.Mlp(), static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
        {
            Strategy = strategy,
            BatchSize = settings.BatchSize,
            Balance = settings.Timing is not null,
            GradientAccumulation = settings.Accumulation,
            DropLast = settings.DropsLast,
            Validation = settings.Validates ? new(data) { KeepBest = false } : null,
            StepCompleted = completed,
        };
        if (settings.IsAutomatic) trainer.Core.Balancer.Mode = BalanceMode.Automatic;
        trainer.Core.Balancer.MeasureStep = step =>
        {
            double seconds = settings.Timing?.Invoke(strategy.Rank, step) ?? 1;
            return new BusyTime(seconds, seconds);
        };
        return trainer;
    }

    private async Task<Fit> TrainAsync(Strategy strategy, Settings settings, ProcessGroup? counted = null)
    {
        using Strategy owned = strategy;
        var fit = new Fit();
        long sent = 0;
        strategy.Choices.WriteTo(fit.Choices.Add, step: 0);
        Trainer trainer = CreateTrainer(strategy, settings, EndStep);
        using nn.Module model = trainer.Core.Model;
        TrainingReport report = await trainer.FitAsync(settings.Prefetches ? data.Select(static batch => batch) : data, settings.Epochs);
        EvaluationReport evaluation = await trainer.EvaluateAsync(data);
        return fit with
        {
            Losses = report.LossHistory,
            Parameters = [.. strategy.FullParameters(model).SelectMany(static entry => entry.Value.detach().data<float>().ToArray())],
            ValidationLoss = settings.Validates ? report.Evaluations[^1].Report.Loss : null,
            FinalLoss = evaluation.Loss,
        };

        void EndStep(StepInfo step)
        {
            fit.Samples.Add(step.OwnSamples);
            if (counted is null) return;
            fit.Bytes.Add(counted.BytesSent - sent);
            sent = counted.BytesSent;
        }
    }

    private sealed record Settings
    {
        /// <summary>Null turns balancing off.</summary>
        public Timing? Timing { get; init; }

        public int BatchSize { get; init; } = Batch;

        public int Epochs { get; init; } = 3;

        public int Accumulation { get; init; } = 1;

        public bool Prefetches { get; init; }

        public bool DropsLast { get; init; }

        public bool Validates { get; init; }

        public bool IsAutomatic { get; init; }
    }

    private sealed record Fit
    {
        public List<int> Samples { get; } = [];

        public List<long> Bytes { get; } = [];

        public List<TimedChoice> Choices { get; } = [];

        public IReadOnlyList<float> Losses { get; init; } = [];

        public float[] Parameters { get; init; } = [];

        public double? ValidationLoss { get; init; }

        public double FinalLoss { get; init; }
    }
}
