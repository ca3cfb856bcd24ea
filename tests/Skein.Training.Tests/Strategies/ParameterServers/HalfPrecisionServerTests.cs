using Skein.ParameterServer;
using Skein.ParameterServer.Optimizers;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Models;
using Skein.Training.Strategies.ParameterServers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Models in half precision whose master weights are on parameter servers, beside those that ranks have themselves.</summary>
[Trait("Tier", "Full")]
public sealed class HalfPrecisionServerTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-half-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData(ScalarType.BFloat16, false)]
    [InlineData(ScalarType.BFloat16, true)]
    [InlineData(ScalarType.Float16, false)]
    public async Task Two_workers_end_with_the_master_weights_of_data_parallel(ScalarType type, bool hosts)
    {
        // Gradients are means of few small whole numbers, which neither type rounds, and an update is less than it can tell from nothing.
        Training training = new()
        {
            Model = () => nn.Linear(20, 4).to(type),
            Data = static () => new InMemoryDataset(randint(-2, 3, [64, 20]).to(float32), zeros(64)),
            Loss = static (output, _) => output.mean(),
        };
        float[][] expected = await RankThreads.Run(2, group => training.Run(new DataParallel(group)));
        float[][] actual = await On(Settings("bsp", hosts ? 1 : 2), hosts, training.Run);
        Assert.All(actual, rank => Models.AssertClose(expected[0], rank, 1e-6));
    }

    [Theory]
    [InlineData("bsp", 1, false, 1e-6)]
    [InlineData("async", 1, false, 1e-6)]
    // Workers and ranks round the gradients of their own parts, and data parallel those of all once more.
    [InlineData("bsp", 2, false, 5e-5)]
    [InlineData("async", 1, true, 5e-5)]
    public async Task A_network_has_the_master_weights_that_ranks_have_themselves(
        string consistency, int workers, bool hosts, double tolerance)
    {
        Training training = new() { Accumulation = 2 };
        float[][] expected = await RankThreads.Run(workers, group => training.Run(new DataParallel(group)));
        float[][] actual = await On(Settings(consistency, workers), hosts, training.Run);
        Assert.All(actual, rank => Models.AssertClose(expected[0], rank, 0, tolerance));
        using nn.Module<Tensor, Tensor> before = Models.Mlp();
        Assert.True(expected[0].Zip(Models.Parameters(before), static (end, begin) => Math.Abs(end - begin)).Max() > 0.01);
    }

    [Theory]
    [InlineData("bsp", false)]
    [InlineData("bsp", true)]
    [InlineData("async", false)]
    public async Task Steps_of_an_own_loop_too_small_for_half_precision_add_up(string consistency, bool ownParameters)
    {
        double[] weights = await On(Settings(consistency, 2) with { Servers = 1, Optimizer = new() }, hosts: false, strategy =>
        {
            using (strategy)
            {
                using nn.Module<Tensor, Tensor> model = nn.Linear(1, 1, hasBias: false, dtype: bfloat16);
                using (no_grad()) model.parameters().Single().fill_(1);
                strategy.Attach(model);
                using optim.Optimizer optimizer =
                    ownParameters ? optim.SGD(model.parameters(), 1e-4) : optim.SGD(strategy.OptimizedParameters(model), 1e-4);
                for (int step = 0; step < 200; step++)
                {
                    using DisposeScope scope = NewDisposeScope();
                    optimizer.zero_grad();
                    model.call(ones(1, 1, dtype: bfloat16)).sum().backward();
                    strategy.Step(optimizer);
                }

                strategy.Complete();
                return Task.FromResult(model.parameters().Single().ToDouble());
            }
        });
        // Next to 1, bfloat16 has steps of 1/256 downwards.
        Assert.All(weights, weight => Assert.Equal(0.98, weight, 0.002));
    }

    [Theory]
    [InlineData(2, false)]
    [InlineData(1, true)]
    public async Task Checkpoints_have_the_master_weights(int workers, bool hosts)
    {
        Training training = new() { Steps = 12 };
        float[][] expected = await Run(training);
        var options = new CheckpointOptions(directory) { EverySteps = 6, Resume = true };
        float[][] middle = await Run(training with { Steps = 6, Checkpoints = options });
        Assert.Equal(middle[0], await (training with { Steps = 0, Checkpoints = options }).Run(new SingleProcess()));
        Assert.Equal(expected, await Run(training with { Checkpoints = options }));
        Assert.Equal(expected[0], await (training with { Steps = 0, Checkpoints = options }).Run(new SingleProcess()));

        Task<float[][]> Run(Training training) => On(Settings("bsp", workers), hosts, training.Run);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task What_changes_between_two_fits_is_taken_in(bool hosts)
    {
        Strategies.Training training = new()
        {
            Model = static () => FrozenParameterTests.WithFrozenBackbone().to(bfloat16),
            Data = static () => Models.Data(count: 64),
            Optimizer = static parameters => optim.SGD(parameters, 0.01, momentum: 0.9),
            Epochs = 2,
            Fits =
            [
                static (_, _) => { },
                static (model, _) =>
                {
                    using var noGradient = no_grad();
                    FrozenParameterTests.Unfreeze(model);
                    model.get_parameter("head.weight")!.fill_(0.25);
                },
            ],
        };
        JobSettings settings = Settings("bsp", 1) with { Optimizer = ServerOptimizerOptions.Parse("momentum") };
        Strategies.Outcome single = await training.Run(new SingleProcess());
        Strategies.Outcome[] workers = await On(settings, hosts, training.Run);
        // The last bit of a rounded weight is 1/256 of it.
        Strategies.AssertSame(single, workers, hosts ? 0.005 : 1e-6);
    }

    [Fact]
    public async Task Rows_on_the_servers_have_the_models_type()
    {
        Training training = new()
        {
            Model = static () => Table(static spec => new RemoteEmbedding(spec)),
            Data = static () => new InMemoryDataset(randint(0, 15, [64]), randint(0, 5, [64])),
        };
        float[] expected = await (training with { Model = static () => Table(LocalEmbedding.Create) }).Run(new SingleProcess());
        float[][] actual = await On(Settings("bsp", 1), hosts: false, training.Run);
        Models.AssertClose(expected[^actual[0].Length..], actual[0], 1e-4, 1e-5);

        static nn.Module<Tensor, Tensor> Table(Func<EmbeddingSpec, nn.Module<Tensor, Tensor>> embedding)
        {
            // First, since a table in the model draws random numbers.
            Linear head = nn.Linear(8, 5);
            return nn.Sequential(embedding(new("table", 15, 8, 0)), head).to(bfloat16);
        }
    }

    private sealed record Training
    {
        public Func<nn.Module<Tensor, Tensor>> Model { get; init; } = static () => Models.Mlp().to(bfloat16);

        public Func<InMemoryDataset> Data { get; init; } = static () => Models.Data();

        public Func<Tensor, Tensor, Tensor> Loss { get; init; } = Models.CrossEntropy;

        public int Accumulation { get; init; } = 1;

        public long Steps { get; init; } = 40;

        public CheckpointOptions? Checkpoints { get; init; }

        /// <summary>Returns the master weights, to which the model's have to be rounded.</summary>
        public async Task<float[]> Run(Strategy strategy)
        {
            using (strategy)
            {
                using InMemoryDataset data = Models.Seeded(7, Data);
                using nn.Module<Tensor, Tensor> model = Models.Seeded(1, Model);
                var trainer = new Trainer(
                    model, static parameters => optim.SGD(parameters, 0.001, momentum: 0.9, weight_decay: 0.01), Loss)
                {
                    Strategy = strategy,
                    BatchSize = 16,
                    GradientAccumulation = Accumulation,
                    MaxSteps = Steps,
                    Checkpoints = Checkpoints,
                };
                await trainer.FitAsync(data, epochs: 1000);
                using optim.Optimizer optimizer = trainer.Optimizer!;
                float[] masters =
                [
                    .. trainer.State().Where(static part => part.Kind == "model")
                        .SelectMany(static part => part.Value.data<float>().ToArray()),
                ];
                using Tensor rounded = tensor(masters).to(model.parameters().First().dtype).to(float32);
                Assert.Equal(rounded.data<float>().ToArray(), Models.Parameters(model));
                return masters;
            }
        }
    }

    private static JobSettings Settings(string consistency, int workers) => new()
    {
        Servers = 2,
        Workers = workers,
        Consistency = consistency,
        Optimizer = ServerOptimizerOptions.Parse("momentum") with { WeightDecay = 0.01 },
        TimeoutSeconds = 60,
    };

    private static async Task<T[]> On<T>(JobSettings settings, bool hosts, Func<Strategy, Task<T>> body)
    {
        await using TestServers servers = await TestServers.StartAsync(settings);
        return hosts
            ? await RankThreads.Run(
                2 * settings.Workers, async world => await body(await HostAggregatedServers.JoinAsync(world, 2, servers.Options(0))))
            : await Task.WhenAll(Enumerable.Range(0, settings.Workers).Select(rank => Task.Run(async () =>
                await body(await ParameterServerStrategy.JoinAsync(servers.Options(rank))))));
    }
}
