using Skein.ParameterServer;
using Skein.ParameterServer.Optimizers;
using Skein.TestKit;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>
/// One loop, written by hand, with every strategy: <see cref="Strategy.Step(optim.Optimizer, double, double?, double?, bool)"/> in place of
/// the optimizer's. It ends where a <see cref="Trainer"/> does.
/// </summary>
public sealed class OwnLoopTests
{
    // Of 96 samples in batches of 25, ranks have unequally many, and the last batch is short.
    private const int BatchSize = 25;
    private const int Epochs = 2;
    private const double MaxNorm = 0.4;

    private static SGD Sgd(IEnumerable<Parameter> parameters) => optim.SGD(parameters, 0.1, momentum: 0.9);

    [Theory]
    [InlineData("ddp")]
    [InlineData("overlap")]
    [InlineData("zero1")]
    [InlineData("zero2")]
    [InlineData("zero3")]
    [InlineData("averaged")]
    // Ranks that step independently pool a loop's weights, which may be class weights. Only a trainer knows them to be batch sizes.
    [InlineData("local", 24)]
    [InlineData("gossip", 24)]
    [Trait("Tier", "Full")]
    public async Task It_ends_where_a_trainer_does(string kind, int batchSize = BatchSize)
    {
        float[][] trained = await RankThreads.Run(2, group => FitAsync(Strategies.Create(kind, group), MaxNorm, batchSize));
        float[][] looped = await RankThreads.Run(2, group => Loop(Strategies.Create(kind, group), MaxNorm, batchSize: batchSize));
        Models.AssertClose(trained[0], looped[0], 1e-4, 1e-6);
        Assert.Equal(looped[0], looped[1]);
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero1")]
    [InlineData("zero3")]
    [InlineData("local")]
    [Trait("Tier", "Full")]
    public async Task A_trainer_takes_an_optimizer_that_its_strategy_has_already(string kind)
    {
        float[][] expected = await RankThreads.Run(2, group => FitAsync(Strategies.Create(kind, group)));
        float[][] actual = await RankThreads.Run(2, async group =>
        {
            using Strategy strategy = Strategies.Create(kind, group);
            using InMemoryDataset data = Models.Data();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using optim.Optimizer optimizer = Sgd(model.parameters());
            strategy.Attach(model, optimizer);
            var trainer = new Trainer(model, optimizer, Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = BatchSize,
                MaxGradientNorm = MaxNorm,
            };
            for (int epoch = 0; epoch < Epochs; epoch++) await trainer.FitAsync(data, 1);
            return Whole(strategy, model);
        });
        Assert.Equal(expected, actual);
    }

    [Theory]
    [InlineData("ddp", false, true)]
    [InlineData("ddp", true, true)]
    [InlineData("ddp", false, false)]
    [InlineData("overlap", false, true)]
    [InlineData("zero1", false, true)]
    [InlineData("zero2", false, true)]
    [InlineData("zero3", false, true)]
    [InlineData("local", false, true)]
    [InlineData("gossip", false, true)]
    public async Task A_loop_that_keeps_the_step_of_its_optimizer_is_told_to_call_Step(string kind, bool callsStep, bool completes)
    {
        string[] messages = await RankThreads.Run(2, group =>
        {
            var logger = new RecordingLogger();
            Strategy strategy = Strategies.Create(kind, group);
            strategy.LoopCheck.Logger = logger;
            Exception? error = Record.Exception(() => Loop(strategy, null, callsStep, stepsItself: true, completes));
            return completes ? error!.Message : string.Concat(logger.Warnings);
        });
        Assert.Contains("strategy.Step", messages[0], StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("zero1")]
    [InlineData("zero2")]
    [InlineData("zero3")]
    public async Task A_sharded_loop_that_only_evaluates_may_complete(string kind)
    {
        Exception?[] errors = await RankThreads.Run(2, group =>
        {
            using Strategy strategy = Strategies.Create(kind, group);
            strategy.LoopCheck.Logger = new RecordingLogger();
            using InMemoryDataset data = Models.Data();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using optim.Optimizer optimizer = Sgd(model.parameters());
            strategy.Attach(model, optimizer);
            using (no_grad())
            {
                for (int pass = 0; pass < 3; pass++) model.call(strategy.PartOf(data.Features)).Dispose();
            }

            return Record.Exception(strategy.Complete);
        });
        Assert.All(errors, Assert.Null);
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero3")]
    [InlineData("gossip")]
    public async Task A_correct_loop_gets_no_warning(string kind)
    {
        var logger = new RecordingLogger();
        await RankThreads.Run(2, group =>
        {
            Strategy strategy = Strategies.Create(kind, group);
            strategy.LoopCheck.Logger = logger;
            return Loop(strategy, MaxNorm);
        });
        Assert.Empty(logger.Warnings);
    }

    [Theory]
    [InlineData("bsp", 2)]
    [InlineData("async", 1)]
    public async Task It_ends_where_a_trainer_does_with_parameter_servers(string consistency, int workers)
    {
        float[] expected = await FitAsync(new SingleProcess(), null);
        var settings = new JobSettings
        {
            Servers = 2,
            Workers = workers,
            Consistency = consistency,
            Optimizer = ServerOptimizerOptions.Parse("momentum"),
            TimeoutSeconds = 60,
        };
        await using TestServers servers = await TestServers.StartAsync(settings);
        float[][] looped = await RankThreads.Run(
            workers, async group => Loop(await ParameterServerStrategy.JoinAsync(servers.Options(group.Rank)), null));
        Assert.All(looped, rank => Models.AssertClose(expected, rank, 1e-3, 1e-5));
        // All have left as those who had done their part.
        Assert.Null(await servers.Finished.WaitAsync(TimeSpan.FromSeconds(30)));
    }

    [Fact]
    public async Task A_loop_joins_parameter_servers_with_its_model_and_optimizer_at_once()
    {
        var settings =
            new JobSettings { Servers = 1, Workers = 1, Optimizer = ServerOptimizerOptions.Parse("momentum"), TimeoutSeconds = 60 };
        await using TestServers servers = await TestServers.StartAsync(settings);
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using optim.Optimizer optimizer = Sgd(model.parameters());
        await using ParameterServerStrategy strategy = await ParameterServerStrategy.JoinAsync(model, optimizer, servers.Options(0));
        using DisposeScope scope = NewDisposeScope();
        model.call(ones(4, 20)).square().sum().backward();
        Tensor bias = model.parameters().Last(), expected = bias.detach() - (0.1 * bias.grad!);
        strategy.Step(optimizer);
        Models.AssertClose([.. expected.data<float>()], [.. bias.data<float>()], 1e-6, 1e-7);
    }

    [Fact]
    public async Task Whoever_only_disposes_a_strategy_fails_nobody()
    {
        var settings =
            new JobSettings { Servers = 1, Workers = 2, Optimizer = ServerOptimizerOptions.Parse("momentum"), TimeoutSeconds = 60 };
        await using TestServers servers = await TestServers.StartAsync(settings);
        await RankThreads.Run(2, async group => await Leave(await ParameterServerStrategy.JoinAsync(servers.Options(group.Rank))));
        Assert.Null(await servers.Finished.WaitAsync(TimeSpan.FromSeconds(30)));
        await Peers.Run(2, async place => await Leave(await GossipPush.JoinAsync(place)));

        static async Task<bool> Leave(Strategy strategy)
        {
            await using (strategy)
            {
                using nn.Module<Tensor, Tensor> model = Models.Mlp();
                strategy.Attach(model);
                using optim.Optimizer optimizer = Sgd(strategy.OptimizedParameters(model));
                // Rank 0 is the first to have done its part.
                for (int step = 0; step < 2 + (strategy.Rank * 3); step++)
                {
                    using DisposeScope scope = NewDisposeScope();
                    optimizer.zero_grad();
                    model.call(ones(4, 20)).square().sum().backward();
                    strategy.Step(optimizer);
                }
            }

            return true;
        }
    }

    [Fact]
    public async Task Stochastic_gradient_push_ends_with_one_model()
    {
        float[][] looped = await Peers.Run(2, async place => Loop(await GossipPush.JoinAsync(place), MaxNorm));
        Assert.Equal(looped[0], looped[1]);
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero2")]
    [InlineData("local")]
    public async Task Micro_batches_and_a_limit_for_each_element_give_the_same_as_one_process(string kind)
    {
        float[] expected = Accumulate(new SingleProcess(), 1);
        float[][] actual = await RankThreads.Run(2, group => Accumulate(Strategies.Create(kind, group), 3));
        // Ranks that step by themselves limit gradients of their own.
        if (kind != "local") Models.AssertClose(expected, actual[0], 1e-4, 1e-6);
        Assert.Equal(actual[0], actual[1]);

        static float[] Accumulate(Strategy strategy, int pieces)
        {
            using (strategy)
            {
                using InMemoryDataset data = Models.Data();
                using nn.Module<Tensor, Tensor> model = Models.Mlp();
                strategy.Attach(model);
                using optim.Optimizer optimizer = Sgd(strategy.OptimizedParameters(model));
                int own = data.Count / strategy.WorldSize / pieces;
                for (int step = 0; step < 4; step++)
                {
                    optimizer.zero_grad();
                    for (int i = 0; i < pieces; i++)
                    {
                        using DisposeScope scope = NewDisposeScope();
                        using IDisposable? alone = i < pieces - 1 ? strategy.NoSync() : null;
                        int start = ((strategy.Rank * pieces) + i) * own;
                        Models.CrossEntropy(model.call(data.Features.narrow(0, start, own)), data.Labels.narrow(0, start, own)).backward();
                    }

                    strategy.Step(optimizer, weight: pieces, maxValue: 0.02);
                }

                strategy.Complete();
                return Models.Parameters(model);
            }
        }
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("local")]
    [InlineData("gossip")]
    public async Task All_end_after_the_same_step_when_one_wants_to(string kind)
    {
        int[] steps = await RankThreads.Run(3, group =>
        {
            using Strategy strategy = Strategies.Create(kind, group);
            using nn.Module<Tensor, Tensor> model = nn.Linear(2, 1);
            strategy.Attach(model);
            using optim.Optimizer optimizer = optim.SGD(strategy.OptimizedParameters(model), 0.1);
            int step = 0;
            bool stops = false;
            while (!stops && step < 50)
            {
                model.call(ones(1, 2)).sum().backward();
                stops = strategy.Step(optimizer, stop: group.Rank == 1 && step >= 3);
                step++;
            }

            strategy.Complete();
            return step;
        });
        Assert.InRange(steps[0], 4, 8);
        Assert.All(steps, rank => Assert.Equal(steps[0], rank));
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero2")]
    [InlineData("local")]
    [InlineData("gossip")]
    [Trait("Tier", "Full")]
    public async Task Steps_too_small_for_half_precision_add_up(string kind) => await RankThreads.Run(2, group =>
    {
        using Strategy strategy = Strategies.Create(kind, group);
        using nn.Module<Tensor, Tensor> model = nn.Linear(1, 1, hasBias: false, dtype: bfloat16);
        using (no_grad()) model.parameters().Single().fill_(1);
        strategy.Attach(model);
        using optim.Optimizer optimizer = optim.SGD(strategy.OptimizedParameters(model), 1e-4);
        for (int step = 0; step < 200; step++)
        {
            using DisposeScope scope = NewDisposeScope();
            optimizer.zero_grad();
            model.call(ones(1, 1, dtype: bfloat16)).sum().backward();
            strategy.Step(optimizer);
        }

        strategy.Complete();
        // Next to 1, bfloat16 has steps of 1/256 downwards.
        Assert.Equal(0.98, model.parameters().Single().ToDouble(), 0.002);
        return true;
    });

    [Fact]
    public async Task An_optimizer_over_what_this_rank_does_not_update_is_an_error() => await RankThreads.Run(2, group =>
    {
        using var strategy = new ShardedDataParallel(group, new ShardedOptions { Stage = ZeroStage.OptimizerState });
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using optim.Optimizer optimizer = Sgd(model.parameters());
        Assert.Contains(
            "call Attach", Assert.Throws<InvalidOperationException>(() => strategy.Step(optimizer)).Message, StringComparison.Ordinal);
        strategy.Attach(model);
        var error = Assert.Throws<InvalidOperationException>(() => strategy.Step(optimizer));
        Assert.Contains("strategy.OptimizedParameters(model)", error.Message, StringComparison.Ordinal);
        return true;
    });

    private static async Task<float[]> FitAsync(Strategy strategy, double? maxNorm = MaxNorm, int batchSize = BatchSize)
    {
        using (strategy)
        {
            using InMemoryDataset data = Models.Data();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            var trainer =
                new Trainer(model, Sgd, Models.CrossEntropy) { Strategy = strategy, BatchSize = batchSize, MaxGradientNorm = maxNorm };
            await trainer.FitAsync(data, Epochs);
            return Whole(strategy, model);
        }
    }

    private static float[] Loop(
        Strategy strategy, double? maxNorm, bool callsStep = true, bool stepsItself = false, bool completes = true,
        int batchSize = BatchSize)
    {
        using (strategy)
        {
            using InMemoryDataset data = Models.Data();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using optim.Optimizer optimizer = Sgd(model.parameters());
            strategy.Attach(model, optimizer);
            var sampler = new DistributedSampler(data.Count, batchSize, strategy.Rank, strategy.WorldSize);
            for (int epoch = 0; epoch < Epochs; epoch++)
            {
                sampler.SetEpoch(epoch);
                for (int batch = 0; batch < sampler.BatchesPerEpoch; batch++)
                {
                    using DisposeScope scope = NewDisposeScope();
                    Tensor mine = tensor(sampler.LocalIndices(batch).ToArray());
                    optimizer.zero_grad();
                    nn.functional.cross_entropy(model.call(data.Features[mine]), data.Labels[mine], reduction: nn.Reduction.Sum).backward();
                    if (stepsItself) optimizer.step();
                    if (callsStep) strategy.Step(optimizer, weight: mine.numel(), maxNorm);
                }
            }

            if (completes) strategy.Complete();
            if (!completes) strategy.Dispose();
            return completes ? Whole(strategy, model) : [];
        }
    }

    private static float[] Whole(Strategy strategy, nn.Module model) =>
        [.. strategy.FullParameters(model).SelectMany(static entry => entry.Value.detach().contiguous().data<float>().ToArray())];
}
