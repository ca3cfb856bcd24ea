using Skein.ParameterServer;
using Skein.ParameterServer.Optimizers;
using Skein.Training.Data;
using Skein.Training.Strategies.ParameterServers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>An embedding whose gradients are sparse trains like one whose gradients are dense, whoever trains it.</summary>
[Trait("Tier", "Full")]
public class SparseGradientTests
{
    private const double Tolerance = 1e-6;

    public static TheoryData<string> Exact => Strategies.Cases(Strategies.Exact);

    [Theory]
    [MemberData(nameof(Exact))]
    public async Task Every_exact_strategy_comes_to_what_one_process_does_with_dense_gradients(string kind)
    {
        foreach (Func<IReadOnlyList<Parameter>, optim.Optimizer> optimizer in Optimizers())
        {
            Strategies.Outcome dense = await (Bags(sparse: false) with { Optimizer = optimizer }).Run(new SingleProcess());
            Strategies.Training training = Bags(sparse: true) with { Optimizer = optimizer };
            Strategies.AssertSame(dense, [await training.Run(new SingleProcess())], Tolerance);
            Strategies.AssertSame(dense, await training.RunRanks(kind), Tolerance);
        }
    }

    [Theory]
    [InlineData("local")]
    [InlineData("gossip")]
    public async Task A_strategy_with_steps_of_each_ranks_own_comes_to_what_it_does_with_dense_gradients(string kind)
    {
        foreach (Func<IReadOnlyList<Parameter>, optim.Optimizer> optimizer in Optimizers())
        {
            Strategies.Outcome[] dense = await (Bags(sparse: false) with { Optimizer = optimizer }).RunRanks(kind);
            Strategies.Outcome[] sparse = await (Bags(sparse: true) with { Optimizer = optimizer }).RunRanks(kind);
            for (int rank = 0; rank < sparse.Length; rank++) Strategies.AssertSame(dense[rank], [sparse[rank]], Tolerance);
        }
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task Parameter_servers_come_to_what_one_process_does_with_dense_gradients(bool byHost)
    {
        Strategies.Training training =
            Bags(sparse: true) with { MaxGradientNorm = null, Optimizer = static parameters => optim.SGD(parameters, 0.5) };
        Strategies.Outcome dense = await (training with { Model = static () => Bag(sparse: false) }).Run(new SingleProcess());
        await using TestServers servers = await TestServers.StartAsync(new JobSettings
        {
            Servers = 1,
            Workers = byHost ? 1 : 2,
            Consistency = "bsp",
            Optimizer = ServerOptimizerOptions.Parse("sgd"),
            TimeoutSeconds = 60,
        });
        Strategies.Outcome[] ranks = byHost
            ? await RankThreads.Run(
                2, async world => await training.Run(await HostAggregatedServers.JoinAsync(world, 2, servers.Options(0))))
            : await Task.WhenAll(Enumerable.Range(0, 2)
                .Select(rank => Task.Run(async () => await training.Run(await ParameterServerStrategy.JoinAsync(servers.Options(rank))))));
        Strategies.AssertSame(dense, ranks, Tolerance);
    }

    [Theory]
    [InlineData("single")]
    [InlineData("ddp")]
    [InlineData("zero3")]
    public async Task Half_precision_and_clipping_take_them_too(string kind)
    {
        Strategies.Training training = Bags(sparse: true) with { Model = static () => Bag(sparse: true).to(ScalarType.BFloat16) };
        Strategies.Outcome dense = await (training with { Model = static () => Bag(sparse: false).to(ScalarType.BFloat16) }).Run(
            new SingleProcess());
        Strategies.Outcome[] ranks = kind == "single" ? [await training.Run(new SingleProcess())] : await training.RunRanks(kind);
        Models.AssertClose(dense.Losses, ranks[0].Losses, kind == "single" ? Tolerance : 0.02);
    }

    private static IEnumerable<Func<IReadOnlyList<Parameter>, optim.Optimizer>> Optimizers() =>
    [
        static parameters => optim.SGD(parameters, 0.5),
        static parameters => optim.SGD(parameters, 0.1, momentum: 0.9, weight_decay: 0.01),
        static parameters => optim.AdamW(parameters, 0.01),
    ];

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task Without_clipping_every_hundredth_step_has_the_norm_that_clipping_would_see(bool sparse)
    {
        List<StepInfo> clipped = await TrainAsync(false, 1e9), free = await TrainAsync(sparse, null);
        StepInfo measured = Assert.Single(free, static step => step.GradientNorm is not null);
        Assert.Equal(clipped[99].GradientNorm!.Value, measured.GradientNorm!.Value, 1e-5);
        Assert.Equal(clipped[100].Loss, free[100].Loss, sparse ? 1e-5 : 0);

        static async Task<List<StepInfo>> TrainAsync(bool isSparse, double? max)
        {
            using InMemoryDataset data = Bags(isSparse).Data();
            using Sequential model = Models.Seeded(1, () => Bag(isSparse));
            using var optimizer = optim.SGD(model.parameters(), 0.1);
            var steps = new List<StepInfo>();
            await new Trainer(model, optimizer, Models.CrossEntropy) { BatchSize = 32, MaxGradientNorm = max, StepCompleted = steps.Add }
                .FitAsync(data, epochs: 101);
            return steps;
        }
    }

    private static Strategies.Training Bags(bool sparse) => new()
    {
        Model = sparse ? static () => Bag(sparse: true) : static () => Bag(sparse: false),
        Data = static () =>
        {
            Tensor ids = Models.Seeded(5, static () => randint(0, 10, [32, 3], dtype: ScalarType.Int64));
            return new InMemoryDataset(ids, ids.sum(1) % 3);
        },
        Accumulation = 2,
        MaxGradientNorm = 0.5,
    };

    private static Sequential Bag(bool sparse) =>
        nn.Sequential(("embedding", nn.Embedding(10, 6, sparse: sparse)), ("bag", new Mean()), ("head", nn.Linear(6, 3)));

    private sealed class Mean() : nn.Module<Tensor, Tensor>(nameof(Mean))
    {
        public override Tensor forward(Tensor input) => input.mean([1]);
    }
}
