using Skein.Core.Notices;
using Skein.Training.Data;
using Skein.Training.Loop.Balancing;
using Skein.Training.Models;
using Skein.Training.Strategies;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Against the moments of the layer's inputs, computed from the final weights.</summary>
public sealed class BatchNormCalibrationTests : IDisposable
{
    private const int Rows = 256, Batch = 64;

    // Enough for the running statistics to forget their initial values.
    private const int ManyBatches = 80;

    private readonly Tensor features = rand([Rows, 4], generator: new Generator(5)) + 2;
    private readonly Tensor labels;

    public BatchNormCalibrationTests() => labels = features.argmax(1);

    public void Dispose()
    {
        features.Dispose();
        labels.Dispose();
    }

    [Theory]
    [InlineData("local", false)]
    [InlineData("local", true)]
    [InlineData("gossip", false)]
    public Task Statistics_describe_the_averaged_weights(string kind, bool keepsBest) => RankThreads.Run(2, async group =>
    {
        using Strategy strategy = Strategies.Create(kind, group);
        using Sequential model = CreateModel();
        using var data = new InMemoryDataset(features.clone(), labels.clone());

        await CreateTrainer(model, strategy, keepsBest ? new(data) { KeepBest = true } : null).FitAsync(data, epochs: 2);

        AssertStatisticsOf(features, model, meanTolerance: 1e-4);
        Assert.Equal(0.1, ((BatchNorm)model[1]).momentum);
        return true;
    });

    [Theory]
    [InlineData("local", false)]
    [InlineData("local", true)]
    [InlineData("gossip", false)]
    [Trait("Tier", "Full")]
    public Task Synchronized_statistics_describe_the_averaged_weights(string kind, bool isHooked) => RankThreads.Run(2, async group =>
    {
        using Strategy strategy = Strategies.Create(kind, group);
        using Sequential model = CreateModel();
        using var normalizer = new GlobalBatchNorm(group);
        if (isHooked) BatchNormHooks.Install((BatchNorm)model[1]).Normalizer = normalizer;
        else SyncBatchNorm.Convert(model, group);
        using var data = new InMemoryDataset(features.clone(), labels.clone());

        await CreateTrainer(model, strategy).FitAsync(data, epochs: 2);

        AssertStatisticsOf(features, model, meanTolerance: 1e-4);
        return true;
    });

    [Fact]
    public Task A_stream_is_measured_on_its_last_batches() => RankThreads.Run(2, async group =>
    {
        using Strategy strategy = Strategies.Create("local", group);
        using Sequential model = CreateModel();
        var stream = new IterableDataset<(Tensor Features, Tensor Labels)>(ReadBatches(), static batch => (int)batch.Labels.shape[0]);

        await CreateTrainer(model, strategy).FitAsync(stream);

        AssertStatisticsOf(features, model, meanTolerance: 1e-4);
        return true;

        IEnumerable<(Tensor, Tensor)> ReadBatches()
        {
            for (int first = group.Rank * Batch; first < Rows; first += 2 * Batch)
            {
                yield return (features.narrow(0, first, Batch), labels.narrow(0, first, Batch));
            }
        }
    });

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    [Trait("Tier", "Full")]
    public Task Batches_that_were_disposed_or_changed_are_not_measured(bool disposes) => RankThreads.Run(2, async group =>
    {
        using Strategy strategy = Strategies.Create("local", group);
        using Sequential model = CreateModel();
        var trainer = new Trainer<Tensor>(model, static parameters => optim.SGD(parameters, 1e-9), ComputeLoss) { Strategy = strategy };

        await trainer.FitAsync(new IterableDataset<Tensor>(Enumerable.Range(0, ManyBatches).Select(_ => features * 255), static _ => Rows));

        AssertStatisticsOf(features, model, meanTolerance: 0.02);
        return true;

        Tensor ComputeLoss(Tensor pixels)
        {
            Tensor output = model.call(pixels.div_(255));
            if (disposes) pixels.Dispose();
            return Models.CrossEntropy(output, labels);
        }
    });

    [Theory]
    [InlineData(0)]
    [InlineData(1)]
    [Trait("Tier", "Full")]
    public Task A_rank_whose_stream_ended_early_is_left_out(int shortRank) => RankThreads.Run(2, async group =>
    {
        using var strategy = new DataParallel(group);
        using Sequential model = CreateModel();
        foreach (Parameter parameter in ((Linear)model[0]).parameters()) parameter.requires_grad = false;
        var batches = Enumerable.Repeat((features, labels), group.Rank == shortRank ? 2 : ManyBatches);

        await CreateTrainer(model, strategy).FitAsync(new IterableDataset<(Tensor Features, Tensor Labels)>(batches, static _ => Rows));

        AssertStatisticsOf(features, model, meanTolerance: 0.02);
        return true;
    });

    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    public async Task Ranks_with_unlike_data_pool_the_statistics_of_a_layer_without_hooks_and_warn(int contrast)
    {
        NoticeLog.Begin();
        using Tensor all = cat([features, features * contrast]);

        await RankThreads.Run(2, async group =>
        {
            using var strategy = new DataParallel(group);
            using Sequential layers = CreateModel();
            foreach (Parameter parameter in ((Linear)layers[0]).parameters()) parameter.requires_grad = false;
            using var model = new WithoutHooks(layers);
            using var data = new InMemoryDataset(all.narrow(0, group.Rank * Rows, Rows), labels.clone());
            await CreateTrainer(model, strategy).FitAsync(data.OfThisRank(), epochs: 10);
            AssertStatisticsOf(all, layers, meanTolerance: 0.02);
            return true;
        });

        Assert.Equal(contrast > 1, NoticeLog.All.Any(static notice => notice.Kind == NoticeCode.UnlikeWorkers));
    }

    // Each rank has one class, which only its offset reveals. Local statistics would remove that offset, and leave a guess.
    [Theory]
    [InlineData("data", false)]
    [InlineData("data", true)]
    [InlineData("sharded", false)]
    public async Task Ranks_with_unlike_data_learn_what_tells_them_apart(string kind, bool isStream)
    {
        NoticeLog.Begin();
        using Tensor all = cat([features, features + 1]);
        using Tensor classes = arange(2 * Rows).floor_divide(Rows);

        float[] losses = await RankThreads.Run(2, async group =>
        {
            using Strategy strategy = kind == "data" ? new DataParallel(group) : new ShardedDataParallel(group);
            using Sequential model = CreateModel();
            (Tensor, Tensor) local = (all.narrow(0, group.Rank * Rows, Rows), classes.narrow(0, group.Rank * Rows, Rows));
            using var data = new InMemoryDataset(local.Item1.clone(), local.Item2.clone());
            // One stream ends early, and its rank must still join the layer's collectives.
            var stream = new IterableDataset<(Tensor, Tensor)>(Enumerable.Repeat(local, (2 * ManyBatches) + group.Rank), static _ => Rows);
            Trainer trainer = CreateTrainer(model, strategy);
            await (isStream ? trainer.FitAsync(stream) : trainer.FitAsync(data.OfThisRank(), epochs: 10));

            Assert.False(SyncBatchNorm.IsIn(model));
            model.eval();
            using IDisposable noGradient = no_grad();
            return Models.CrossEntropy(model.call(all), classes).item<float>();
        });

        Assert.InRange(losses[0], 0, 0.1);
        Assert.DoesNotContain(NoticeLog.All, static notice => notice.Kind == NoticeCode.UnlikeWorkers);
    }

    [Fact]
    public Task A_loss_with_a_gradient_penalty_can_be_measured() => RankThreads.Run(2, async group =>
    {
        using Strategy strategy = Strategies.Create("local", group);
        using Sequential model = CreateModel();
        using var data = new InMemoryDataset(features.clone(), labels.clone());
        var trainer = new Trainer<(Tensor Features, Tensor Labels)>(model, static parameters => optim.SGD(parameters, 0.01), Penalize)
        {
            Strategy = strategy,
            BatchSize = Batch,
        };

        await trainer.FitAsync(data);

        AssertStatisticsOf(features, model, meanTolerance: 1e-4);
        return true;

        Tensor Penalize((Tensor Features, Tensor Labels) batch)
        {
            Tensor input = batch.Features.clone().requires_grad_();
            return autograd.grad([model.call(input).sum()], [input], retain_graph: true, create_graph: true)[0].square().mean();
        }
    });

    [Fact]
    public async Task Balancing_leaves_a_slow_rank_enough_samples_to_normalize()
    {
        int[] shares = await RankThreads.Run(2, async group =>
        {
            using var strategy = new DataParallel(group);
            using Sequential model = CreateModel();
            using var data = new InMemoryDataset(features.clone(), labels.clone());
            Trainer trainer = CreateTrainer(model, strategy);
            BatchBalancer balancer = trainer.Core.Balancer;
            double cost = group.Rank == 0 ? 30 : 1;
            balancer.Mode = BalanceMode.Requested;
            balancer.MeasureStep = step => new BusyTime(cost * step.OwnSamples, cost * step.OwnSamples);
            await trainer.FitAsync(data, epochs: 10);
            return balancer.Partition!.Counts[group.Rank];
        });

        Assert.Equal([16, 48], shares);
    }

    private static Sequential CreateModel() =>
        Models.Seeded(1, static () => nn.Sequential(nn.Linear(4, 6), nn.BatchNorm1d(6), nn.Tanh(), nn.Linear(6, 4)));

    private static Trainer CreateTrainer(
        nn.Module<Tensor, Tensor> model, Strategy strategy, Validation<(Tensor, Tensor)>? validation = null) =>
        new(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
        {
            Strategy = strategy,
            BatchSize = Batch,
            Validation = validation,
        };

    private static void AssertStatisticsOf(Tensor samples, Sequential model, double meanTolerance)
    {
        using var scope = NewDisposeScope();
        Tensor inputs = ((Linear)model[0]).call(samples).detach();
        var norm = (nn.Module)model[1];
        Models.AssertClose([.. inputs.mean([0]).data<float>()], [.. norm.get_buffer("running_mean")!.data<float>()], 0, meanTolerance);
        // A mean of the batches' variances only estimates the variance of all samples.
        Models.AssertClose([.. inputs.var(0).data<float>()], [.. norm.get_buffer("running_var")!.data<float>()], 0.1, 0);
    }

    private sealed class WithoutHooks : nn.Module<Tensor, Tensor>
    {
        private readonly Linear first;
        private readonly BatchNorm1d norm;
        private readonly Linear last;

        public WithoutHooks(Sequential layers)
            : base(nameof(WithoutHooks))
        {
            (first, norm, last) = ((Linear)layers[0], (BatchNorm1d)layers[1], (Linear)layers[3]);
            RegisterComponents();
        }

        public override Tensor forward(Tensor input) => last.call(norm.forward(first.call(input)).tanh());
    }
}
