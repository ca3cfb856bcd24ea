using Skein.Collectives;
using Skein.ParameterServer;
using Skein.ParameterServer.Optimizers;
using Skein.Training.Data;
using Skein.Training.Strategies.DataParallelism;
using Skein.Training.Strategies.ParameterServers;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>What a step that throws, since another rank is gone, says of the parameters, and what has become of them.</summary>
[Trait("Tier", "Full")]
public sealed class FailedStepTests
{
    [Theory]
    [InlineData("ddp")]
    [InlineData("overlap")]
    [InlineData("zero1")]
    [InlineData("zero2")]
    [InlineData("zero3")]
    [InlineData("averaged")]
    [InlineData("local", 1)]
    [InlineData("gossip", 1)]
    public async Task It_leaves_them_as_the_last_whole_step_has_made_them(string kind, int alone = 0)
    {
        await RankThreads.Run(2, async group =>
        {
            using Strategy strategy = Strategies.Create(kind, group);
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            strategy.Attach(model);
            OptimizedParameters parameters = strategy.OptimizedParameters(model);
            using optim.Optimizer optimizer = optim.SGD(parameters, 0.1);
            // Ranks of LocalSgd meet after the second and the fourth step.
            for (int step = 0; step < 3; step++) Step();
            Assert.True(strategy.IsConsistent);
            if (group.Rank == 1)
            {
                await group.DisposeAsync();
                return true;
            }

            // Where ranks meet after they have updated their parameters, that step counts, and the next one tells of the loss.
            for (int step = 0; step < alone; step++) Step();
            float[] before = Values();
            Assert.ThrowsAny<SkeinException>(Step);
            Assert.True(strategy.IsConsistent);
            Assert.Equal(before, Values());
            return true;

            void Step() => MakeStep(strategy, model, optimizer);

            float[] Values() => [.. parameters.SelectMany(static parameter => parameter.detach().data<float>().ToArray())];
        });
    }

    [Theory]
    [InlineData("pipeline")]
    [InlineData("tensor")]
    public async Task Ranks_that_divide_a_model_have_the_parameters_of_the_last_whole_step(
        string kind) => await RankThreads.Run(2, async group =>
    {
        using Strategy strategy = kind == "tensor"
            ? new TensorParallel(group, TensorParallelPlan.Mlp(Models.Mlp()))
            : Strategies.Create(kind, group);
        long steps = await TrainUntilLoss(strategy, leaves: group.Rank == 1);
        if (group.Rank == 1) await group.DisposeAsync();
        else Assert.Equal(3, steps);
        return true;
    });

    [Fact]
    public async Task Ranks_of_a_mesh_have_the_parameters_of_the_last_whole_step() => await RankThreads.Run(4, async group =>
    {
        await using DeviceMesh mesh = await DeviceMesh.CreateAsync(group, MeshShape.Parse("dp=2,pp=2"));
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using Strategy strategy = MeshStrategy.Create(mesh, model);
        long steps = await TrainUntilLoss(strategy, leaves: group.Rank == 3);
        if (group.Rank == 3) await group.DisposeAsync();
        else Assert.Equal(3, steps);
        return true;
    });

    [Fact]
    public async Task What_was_pushed_to_servers_may_have_changed_them()
    {
        var settings = new JobSettings { Servers = 1, Workers = 2, Optimizer = ServerOptimizerOptions.Parse("sgd"), TimeoutSeconds = 60 };
        await using TestServers servers = await TestServers.StartAsync(settings);
        await RankThreads.Run(2, async group =>
        {
            using ParameterServerStrategy strategy = await ParameterServerStrategy.JoinAsync(servers.Options(group.Rank));
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using optim.Optimizer optimizer = optim.SGD(strategy.OptimizedParameters(model), 0.1);
            for (int step = 0; step < 3; step++) Step();
            if (group.Rank == 1)
            {
                // Refused before anything was pushed; whoever has failed is lost when it leaves.
                using optim.Optimizer other = optim.Adam(strategy.OptimizedParameters(model));
                Assert.Throws<InvalidOperationException>(() => MakeStep(strategy, model, other));
                Assert.True(strategy.IsConsistent);
                return true;
            }

            Assert.True(strategy.IsConsistent);
            Assert.ThrowsAny<SkeinException>(Step);
            Assert.False(strategy.IsConsistent);
            return true;

            void Step() => MakeStep(strategy, model, optimizer);
        });
    }

    [Fact]
    public async Task What_a_host_was_about_to_push_may_have_changed_them_too()
    {
        var settings = new JobSettings { Servers = 1, Workers = 1, Optimizer = ServerOptimizerOptions.Parse("sgd"), TimeoutSeconds = 60 };
        await using TestServers servers = await TestServers.StartAsync(settings);
        await RankThreads.Run(2, async group =>
        {
            using HostAggregatedServers strategy = await HostAggregatedServers.JoinAsync(group, ranksPerHost: 2, servers.Options(0));
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using optim.Optimizer optimizer = optim.SGD(strategy.OptimizedParameters(model), 0.1);
            for (int step = 0; step < 3; step++) Step();
            Assert.True(strategy.IsConsistent);
            if (group.Rank == 1)
            {
                await group.DisposeAsync();
                return true;
            }

            Assert.ThrowsAny<SkeinException>(Step);
            Assert.False(strategy.IsConsistent);
            return true;

            void Step() => MakeStep(strategy, model, optimizer);
        });
    }

    [Fact]
    public async Task Who_waits_for_no_straggler_has_the_parameters_of_the_last_whole_step() => await RankThreads.Run(3, async group =>
    {
        using BackupWorkers strategy = await BackupWorkers.CreateAsync(group, backups: 1);
        await TrainUntilLoss(strategy, leaves: group.Rank == 1);
        return true;
    });

    private static void MakeStep(Strategy strategy, nn.Module<Tensor, Tensor> model, optim.Optimizer optimizer)
    {
        using DisposeScope scope = NewDisposeScope();
        optimizer.zero_grad();
        model.call(ones(4, 20)).square().sum().backward();
        strategy.Step(optimizer);
    }

    /// <summary>
    /// Trains until another rank is gone; the one that <paramref name="leaves"/> does so after its third step. The others then have the
    /// parameters of their last whole step.
    /// </summary>
    /// <returns>The number of steps that were made.</returns>
    private static async Task<long> TrainUntilLoss(Strategy strategy, bool leaves)
    {
        using InMemoryDataset data = Models.Data();
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        float[] before = Values();
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
        {
            Strategy = strategy,
            BatchSize = 24,
            StepCompleted = step =>
            {
                if (step.Step == 3 && leaves) throw new InvalidTimeZoneException();
                before = Values();
            },
        };
        if (leaves)
        {
            await Assert.ThrowsAsync<InvalidTimeZoneException>(() => trainer.FitAsync(data, epochs: 1_000_000));
            return trainer.Position.TotalSteps;
        }

        await Assert.ThrowsAnyAsync<SkeinException>(() => trainer.FitAsync(data, epochs: 1_000_000));
        Assert.True(strategy.IsConsistent);
        Assert.Equal(before, Values());
        return trainer.Position.TotalSteps;

        float[] Values() =>
            [.. strategy.OptimizedParameters(model)
                .SelectMany(static parameter => parameter.detach().contiguous().data<float>().ToArray())];
    }
}
