using Skein.ParameterServer;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Optimizers;
using Skein.TestKit;
using Skein.Training.Data;
using Skein.Training.Strategies.ParameterServers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Models and losses of users with parameter servers: workers, and hosts whose ranks push as one, against one process.</summary>
[Trait("Tier", "Full")]
public sealed class ParameterServerModelTests
{
    // Workers that are alone, and ranks of two hosts.
    public static TheoryData<bool> Both => [false, true];

    [Theory]
    [MemberData(nameof(Both))]
    public async Task A_weight_tied_by_its_property_trains_as_in_one_process(bool hosts)
    {
        Strategies.Training training = new() { Model = TiedParameterTests.Tied, Data = TiedParameterTests.Successors };
        Strategies.Outcome[] workers = await RunAsync(training, hosts);
        Strategies.AssertSame(await training.Run(new SingleProcess()), workers, 1e-6);
        Assert.Equal(workers[0].State["embedding.weight"], workers[0].State["head.weight"]);
    }

    [Theory]
    [MemberData(nameof(Both))]
    public async Task Frozen_parameters_stay_bitwise_what_they_were_however_the_servers_decay_weights(bool hosts)
    {
        Strategies.Training training = Freezing with
        {
            Optimizer = static parameters => optim.SGD(parameters, 0.05, momentum: 0.9, weight_decay: 0.1),
        };
        Strategies.Outcome[] workers = await RunAsync(training, hosts, Settings("momentum,weight-decay=0.1"));
        Strategies.AssertSame(await training.Run(new SingleProcess()), workers, 1e-6);
        using nn.Module<Tensor, Tensor> untouched = Models.Seeded(1, FrozenParameterTests.WithFrozenBackbone);
        foreach ((string name, Parameter parameter) in untouched.named_parameters().Where(static entry => !entry.parameter.requires_grad))
        {
            Assert.Equal(parameter.data<float>().ToArray(), workers[0].State[name]);
        }
    }

    [Theory]
    [MemberData(nameof(Both))]
    public async Task What_is_unfrozen_between_two_fits_is_trained_from_then_on(bool hosts)
    {
        Strategies.Training training = Freezing with
        {
            Fits = [static (_, _) => { }, static (model, _) => FrozenParameterTests.Unfreeze(model)],
        };
        Strategies.Outcome single = await training.Run(new SingleProcess());
        using nn.Module<Tensor, Tensor> untouched = Models.Seeded(1, FrozenParameterTests.WithFrozenBackbone);
        Assert.NotEqual(untouched.get_parameter("backbone.weight")!.data<float>().ToArray(), single.State["backbone.weight"]);
        Strategies.AssertSame(single, await RunAsync(training, hosts), 1e-6);
    }

    [Fact]
    public async Task What_is_frozen_travels_once_to_each_worker_and_never_from_one()
    {
        // 400,000 frozen values and 20,001 others.
        await using TestServers servers = await TestServers.StartAsync(Settings("momentum"));
        long[] sent = await Workers(2, async rank =>
        {
            using var strategy = await ParameterServerStrategy.JoinAsync(servers.Options(rank));
            using InMemoryDataset data = Models.Data(count: 96);
            using nn.Module<Tensor, Tensor> model = Models.Seeded(1, static () => nn.Sequential(
                ("backbone", nn.Linear(20, 20_000, hasBias: false)), ("tanh", nn.Tanh()), ("head", nn.Linear(20_000, 1))));
            model.get_parameter("backbone.weight")!.requires_grad = false;
            using var optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.9);
            var trainer = new Trainer(model, optimizer, static (output, _) => output.square().mean())
            {
                Strategy = strategy,
                BatchSize = 24,
            };
            await trainer.FitAsync(data, epochs: 5);
            IReadOnlyList<ShardStatistics> shards = await strategy.GetStatisticsAsync();
            return rank == 1 ? strategy.BytesSent : shards.Sum(static shard => shard.BytesSent);
        });
        const int Frozen = 400_000 * sizeof(float), Trained = 20_001 * sizeof(float), Steps = 20, Slack = 100_000;
        Assert.InRange(sent[1], Steps * Trained, (Steps * Trained) + Slack);
        Assert.InRange(sent[0], 2 * (Frozen + (Steps * Trained)), (2 * (Frozen + ((Steps + 1) * Trained))) + Slack);
    }

    [Theory]
    [MemberData(nameof(Both))]
    public async Task What_is_frozen_between_two_fits_stays(bool hosts)
    {
        float[][] frozen = new float[4][];
        Strategies.Training training = Freezing with
        {
            Fits =
            [
                static (_, _) => { },
                (model, strategy) =>
                {
                    Parameter head = model.get_parameter("head.weight")!;
                    head.requires_grad = false;
                    frozen[strategy.Rank] = head.data<float>().ToArray();
                },
            ],
        };
        Strategies.Outcome single = await training.Run(new SingleProcess());
        Strategies.Outcome[] workers = await RunAsync(training, hosts);
        Strategies.AssertSame(single, workers, 1e-6);
        Assert.Equal(frozen[0], workers[0].State["head.weight"]);
    }

    [Fact]
    public async Task Workers_that_freeze_other_parameters_hear_which()
    {
        Strategies.Training training = Freezing with
        {
            Fits =
            [
                static (_, _) => { },
                static (model, strategy) => model.get_parameter("head.bias")!.requires_grad = strategy.Rank == 0,
            ],
        };
        var error = await Assert.ThrowsAsync<InvalidOperationException>(() => RunAsync(training, hosts: false));
        MessageAssert.Names("1 of 2 workers…'head.bias'…frozen", error.Message);
    }

    [Theory]
    [InlineData(false, false)]
    [InlineData(true, false)]
    [InlineData(false, true)]
    public async Task Values_that_are_put_into_the_model_between_two_fits_count(bool hosts, bool onlyFirst)
    {
        // As at first, those of worker 0, whatever the others have.
        Strategies.Training training = Freezing with
        {
            Fits =
            [
                static (_, _) => { },
                (model, strategy) =>
                {
                    using var noGradient = no_grad();
                    if (!onlyFirst || strategy.Rank == 0) model.get_parameter("head.weight")!.fill_(0.25);
                    if (onlyFirst && strategy.Rank == 1) model.get_parameter("head.bias")!.fill_(100);
                },
            ],
        };
        Strategies.AssertSame(await training.Run(new SingleProcess()), await RunAsync(training, hosts), 1e-6);
    }

    [Fact]
    public async Task Parameters_that_were_exchanged_between_two_fits_are_refused_by_name()
    {
        Strategies.Training training = Freezing with
        {
            Fits = [static (_, _) => { }, static (model, _) => ((Linear)((Sequential)model)[6]).weight = new Parameter(zeros(5, 16))],
        };
        var error = await Assert.ThrowsAsync<InvalidOperationException>(
            () => RunAsync(training, hosts: false, Settings("momentum", workers: 1)));
        MessageAssert.Names("'head.weight'…attached", error.Message);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task Buffers_are_those_of_worker_0_bit_by_bit(bool elastic)
    {
        JobSettings settings = Settings("momentum", "async", workers: 3) with { Elastic = elastic };
        await using TestServers servers = await TestServers.StartAsync(settings);
        double[][] buffers = await Workers(3, async rank =>
        {
            using var strategy = await ParameterServerStrategy.JoinAsync(servers.Options(rank));
            using Buffered model = Models.Seeded(1, () => new Buffered(rank));
            using InMemoryDataset data = Models.Data(count: 60);
            using var optimizer = optim.SGD(model.parameters(), 0.01, momentum: 0.9);
            var trainer = new Trainer(model, optimizer, Models.CrossEntropy) { Strategy = strategy, BatchSize = 15 };
            await trainer.FitAsync(data);
            double[] after = model.State();
            using (no_grad()) model.Counter.fill_(100 + rank);
            await trainer.EvaluateAsync(data);
            Assert.Equal(100, model.Counter.item<double>());
            return after;
        });
        Assert.Equal([0.1, 1e-300, (1L << 53) + 1, 0], buffers[0][..4]);
        Assert.True(buffers[0][4] > 0);
        Assert.Equal(buffers[0], buffers[1]);
        Assert.Equal(buffers[0], buffers[2]);
    }

    [Theory]
    [InlineData(2, false)]
    [InlineData(3, false)]
    [InlineData(2, true)]
    public async Task A_sum_and_its_weight_are_divided_over_all_workers(int workers, bool hosts)
    {
        Strategies.Training training = LossSumTests.Masked with { Accumulation = 2 };
        Strategies.Outcome single = await LossSumTests.Masked.Run(new SingleProcess());
        Strategies.AssertSame(single, await RunAsync(training, hosts, Settings("momentum", workers: workers)), 1e-6);

        // Workers and whole steps without any label.
        Strategies.Training hardly = LossSumTests.Masked with { Data = LossSumTests.HardlyLabelled, BatchSize = 4 };
        single = await hardly.Run(new SingleProcess());
        Assert.Contains(0f, single.Losses);
        Strategies.AssertSame(single, await RunAsync(hardly, hosts, Settings("momentum", workers: workers)), 1e-6);
    }

    [Theory]
    [MemberData(nameof(Both))]
    public async Task An_asynchronous_worker_divides_by_its_own_weight(bool hosts)
    {
        Strategies.Training training = LossSumTests.Masked with { Data = LossSumTests.HardlyLabelled, BatchSize = 4 };
        Strategies.Outcome[] workers = await RunAsync(training, hosts, Settings("momentum", "async", workers: 1));
        Strategies.AssertSame(await training.Run(new SingleProcess()), workers, 1e-6);
    }

    [Theory]
    [InlineData("bsp", 3, false)]
    [InlineData("bsp", 2, true)]
    [InlineData("async", 1, false)]
    public async Task A_weighted_and_clipped_loss_trains_as_in_one_process(string consistency, int workers, bool hosts)
    {
        Strategies.Training training = LossSumTests.Masked with { MaxGradientNorm = 0.05 };
        Strategies.Outcome[] actual = await RunAsync(training, hosts, Settings("momentum", consistency, workers));
        Strategies.AssertSame(await training.Run(new SingleProcess()), actual, 1e-6);
    }

    [Theory]
    [MemberData(nameof(Both))]
    public async Task Adapters_train_with_adamw_as_in_one_process_and_the_servers_hold_no_base(bool hosts)
    {
        Strategies.Training training = Freezing with
        {
            Model = static () => CreateAdapted(seed: 1),
            Optimizer = static parameters => optim.AdamW(parameters, 0.01, weight_decay: 0.5),
            Fits = [static (_, _) => { }, static (_, strategy) => AssertHoldsOnlyAdapters(strategy)],
        };
        Strategies.Outcome[] actual = await RunAsync(training, hosts, Settings("adamw,weight-decay=0.5"));
        Strategies.AssertSame(await training.Run(new SingleProcess()), actual);

        static void AssertHoldsOnlyAdapters(Strategy strategy)
        {
            if (strategy is not ParameterServerStrategy { ServerPlacement: { } placement }) return;
            Assert.All(placement.On(0), static slice => Assert.Contains("lora", slice.Parameter, StringComparison.Ordinal));
        }
    }

    [Fact]
    public async Task A_worker_with_another_lora_base_is_refused()
    {
        int seed = 0;
        Strategies.Training training = Freezing with { Model = () => CreateAdapted(Interlocked.Increment(ref seed)) };
        var error = await Assert.ThrowsAsync<ParameterServerException>(() => RunAsync(training, hosts: false));
        Assert.Contains("must load the same base weights", error.Message, StringComparison.Ordinal);
    }

    [Fact]
    public async Task A_worker_without_samples_has_no_losses()
    {
        // Batches of two samples for three workers.
        Strategies.Training training = new()
        {
            Model = static () => Models.Mlp(),
            Data = static () => Models.Data(count: 10),
            BatchSize = 2,
            Epochs = 1,
        };
        Strategies.Outcome[] workers = await RunAsync(training, hosts: false, Settings("momentum", "async", workers: 3));
        Assert.Equal([5, 5, 0], workers.Select(static worker => worker.Losses.Count));
        Assert.All(workers, static worker => Assert.Equal(10, worker.Evaluation.Samples));
    }

    private static nn.Module<Tensor, Tensor> CreateAdapted(int seed)
    {
        nn.Module<Tensor, Tensor> model = Models.Mlp(seed);
        Lora.Apply(model, new LoraOptions { Rank = 2 });
        return model;
    }

    private static Strategies.Training Freezing => new()
    {
        Model = FrozenParameterTests.WithFrozenBackbone,
        Data = static () => Models.Data(count: 64),
        Optimizer = static parameters => optim.SGD(parameters, 0.05, momentum: 0.9),
        Epochs = 2,
    };

    private static JobSettings Settings(string optimizer, string consistency = "bsp", int workers = 2) => new()
    {
        Servers = 2,
        Workers = workers,
        Consistency = consistency,
        Optimizer = ServerOptimizerOptions.Parse(optimizer),
        TimeoutSeconds = 60,
    };

    /// <summary>Trains on as many workers as the settings say, or on hosts of two ranks each.</summary>
    private static async Task<Strategies.Outcome[]> RunAsync(Strategies.Training training, bool hosts, JobSettings? settings = null)
    {
        settings ??= Settings("momentum");
        await using TestServers servers = await TestServers.StartAsync(settings);
        return hosts
            ? await RankThreads.Run(
                2 * settings.Workers,
                async world => await training.Run(await HostAggregatedServers.JoinAsync(world, 2, servers.Options(0))))
            : await Workers(
                settings.Workers, async rank => await training.Run(await ParameterServerStrategy.JoinAsync(servers.Options(rank))));
    }

    // A worker that fails ends the job, and another may learn of that before it finds the same error itself. Throws the cause.
    private static async Task<T[]> Workers<T>(int count, Func<int, Task<T>> run)
    {
        Task<T>[] workers = [.. Enumerable.Range(0, count).Select(rank => Task.Run(() => run(rank)))];
        await Task.WhenAny(Task.WhenAll(workers));
        await Task.WhenAll(workers.Where(static worker => worker.Exception?.InnerException is not (null or ParameterServerException)));
        return await Task.WhenAll(workers);
    }

    /// <summary>Buffers that the forward pass does not change, of types in which a mean is not exact, and one that it does.</summary>
    private sealed class Buffered : nn.Module<Tensor, Tensor>
    {
        private readonly Linear head = nn.Linear(20, 5);
        private readonly Tensor constants = tensor(new double[] { 0.1, 1e-300 });
        private readonly Tensor version = tensor(new long[] { (1L << 53) + 1, 0 });

        public Buffered(int worker)
            : base(nameof(Buffered))
        {
            Counter = tensor(new double[] { worker });
            register_buffer("constants", constants);
            register_buffer("version", version);
            register_buffer("counter", Counter);
            RegisterComponents();
        }

        public Tensor Counter { get; }

        public override Tensor forward(Tensor input)
        {
            using (no_grad())
            {
                if (training) Counter.add_(1);
            }

            return head.call(input);
        }

        public double[] State() =>
            [.. constants.data<double>(), .. version.data<long>().Select(static value => (double)value), .. Counter.data<double>()];
    }
}
