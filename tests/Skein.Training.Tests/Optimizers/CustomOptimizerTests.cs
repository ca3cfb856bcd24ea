using Skein.Collectives;
using Skein.ParameterServer;
using Skein.ParameterServer.Optimizers;
using Skein.TestKit;
using Skein.Training.Data;
using Skein.Training.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A user's optimizer equals one process under every strategy, or is refused by name.</summary>
[Trait("Tier", "Full")]
public sealed class CustomOptimizerTests
{
    private enum Use { Factory, Instance, AttachedLoop, ShardLoop }

    [Theory]
    [InlineData("zero1", "Orthogonal", "calls mm")]
    [InlineData("zero2", "Lars", "Lars.step calls norm")]
    [InlineData("zero3", "Lamb", "calls sum")]
    [InlineData("zero1", "DecaysMatrices", "reads shape")]
    [InlineData("zero1", "Delegating", "calls max")]
    [InlineData("zero1", "SkipsSpikes", "calls norm")]
    [InlineData("zero1", "PrintsAndClips", "calls norm")]
    [InlineData("tensor", "Orthogonal", "calls mm")]
    [InlineData("tensor", "FanIn", "reads shape")]
    [InlineData("mesh", "Lars", "calls norm")]
    public async Task An_optimizer_that_needs_whole_parameters_is_refused(string kind, string name, string reason)
    {
        foreach (Use use in ListUses(kind))
        {
            NotSupportedException[] errors = await RankThreads.Run(
                2, group => Assert.ThrowsAsync<NotSupportedException>(() => TrainAsync(kind, group, name, use)));
            Assert.All(errors, error => Assert.Matches($"optimizer {name} .*{reason}", error.Message));
        }
    }

    [Theory]
    [InlineData("zero3", "SoftSign")]
    [InlineData("zero2", "Logging")]
    [InlineData("zero1", "PrintsNorm")]
    [InlineData("zero1", "Declared")]
    [InlineData("tensor", "SoftSign")]
    [InlineData("tensor", "DecaysMatrices")]
    [InlineData("tensor", "OwnList")]
    [InlineData("mesh", "SoftSign")]
    [InlineData("pipeline", "Lars")]
    [InlineData("ddp", "Orthogonal")]
    public async Task Any_other_optimizer_equals_one_process(string kind, string name)
    {
        foreach (Use use in ListUses(kind)) await CompareAsync(kind, name, use);
    }

    [Fact]
    public async Task An_optimizer_with_its_own_list_must_be_created_over_the_shards()
    {
        await CompareAsync("zero1", "OwnList", Use.Factory);
        NotSupportedException[] errors = await RankThreads.Run(
            2, group => Assert.ThrowsAsync<NotSupportedException>(() => TrainAsync("zero1", group, "OwnList", Use.Instance)));
        Assert.Contains("OwnList keeps its own list", errors[0].Message, StringComparison.Ordinal);
    }

    [Fact]
    public async Task A_factory_that_groups_flat_shards_by_their_dimensions_gets_a_warning() => await RankThreads.Run(1, async group =>
    {
        using var strategy = new ShardedDataParallel(group);
        using InMemoryDataset data = Models.Data();
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        var logger = new RecordingLogger();
        strategy.LoopCheck.Logger = logger;
        await new Trainer(model, CreateGrouped, Models.CrossEntropy) { Strategy = strategy }.FitAsync(data);
        return Assert.Single(logger.Warnings, static message => message.Contains("reads ndim", StringComparison.Ordinal));

        static AdamW CreateGrouped(OptimizedParameters all) => optim.AdamW(
            all.GroupBy(static one => one.ndim > 1).Select(static kind => new AdamW.ParamGroup(kind, weight_decay: kind.Key ? 0.1 : 0)));
    });

    [Theory]
    [InlineData("Orthogonal", false)]
    [InlineData("SoftSign", true)]
    [InlineData("Muon", false)]
    public async Task Parameter_servers_refuse_a_step_that_they_would_not_run(string name, bool isLoop)
    {
        var error = await Assert.ThrowsAsync<NotSupportedException>(() => TrainOnServersAsync(name, isLoop ? Use.ShardLoop : Use.Instance));
        Assert.Contains(name, error.Message, StringComparison.Ordinal);
    }

    [Fact]
    public async Task Parameter_servers_accept_a_subclass_that_only_observes()
    {
        float[] expected = await TrainAsync(new SingleProcess(), "Logging", Use.Instance);
        Models.AssertClose(expected, await TrainOnServersAsync("Logging", Use.Instance), 1e-4, 1e-6);
    }

    private static Use[] ListUses(string kind) => kind is "pipeline" or "mesh" ? [Use.Factory, Use.Instance] : Enum.GetValues<Use>();

    private static async Task CompareAsync(string kind, string name, Use use)
    {
        float[] expected = await TrainAsync(new SingleProcess(), name, use);
        float[][] actual = await RankThreads.Run(2, group => TrainAsync(kind, group, name, use));
        Models.AssertClose(expected, actual[0], 1e-4, 1e-6);
    }

    private static async Task<float[]> TrainOnServersAsync(string name, Use use)
    {
        var settings = new JobSettings { Servers = 1, Workers = 1, Optimizer = ServerOptimizerOptions.Parse("sgd"), TimeoutSeconds = 60 };
        await using TestServers servers = await TestServers.StartAsync(settings);
        return await TrainAsync(await ParameterServerStrategy.JoinAsync(servers.Options(0)), name, use);
    }

    private static async Task<float[]> TrainAsync(string kind, ProcessGroup group, string name, Use use)
    {
        if (kind == "tensor") return await TrainAsync(new TensorParallel(group, TensorParallelPlan.Mlp(Models.Mlp())), name, use);
        if (kind != "mesh") return await TrainAsync(Strategies.Create(kind, group), name, use);
        await using DeviceMesh mesh = await DeviceMesh.CreateAsync(group, MeshShape.Parse("pp=2"));
        return await TrainAsync(MeshStrategy.Create(mesh, Models.Mlp(), new MeshOptions { Sharded = new() }), name, use);
    }

    private static async Task<float[]> TrainAsync(Strategy strategy, string name, Use use)
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using Strategy owned = strategy;
        using InMemoryDataset data = Models.Data();
        if (use is Use.Factory or Use.Instance)
        {
            Trainer trainer = use == Use.Factory
                ? new(model, Create, Models.CrossEntropy) { Strategy = strategy }
                : new(model, Create(model.parameters()), Models.CrossEntropy) { Strategy = strategy };
            await trainer.FitAsync(data);
        }
        else
        {
            using optim.Optimizer optimizer = Create(use == Use.ShardLoop ? strategy.OptimizedParameters(model) : model.parameters());
            if (use == Use.AttachedLoop) strategy.Attach(model, optimizer);
            RunLoop(strategy, model, optimizer);
        }

        return Models.Parameters(strategy, model);

        optim.Optimizer Create(IEnumerable<Parameter> all) => name == "Muon" ? new Muon(model, 0.01) : CustomOptimizers.Create(name, all);
    }

    private static void RunLoop(Strategy strategy, nn.Module<Tensor, Tensor> model, optim.Optimizer optimizer)
    {
        for (int step = 0; step < 2; step++)
        {
            using DisposeScope scope = NewDisposeScope();
            optimizer.zero_grad();
            model.call(strategy.PartOf(arange(80.0f).sin().view(4, 20))).square().mean().backward();
            strategy.Step(optimizer);
        }
    }
}
