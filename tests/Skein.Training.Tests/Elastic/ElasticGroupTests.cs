using Skein.Collectives;
using Skein.Training.Data;
using Skein.Training.Elastic;
using TorchSharp;
using static TorchSharp.torch;
using static TorchSharp.torch.optim.lr_scheduler;

namespace Skein.Training.Tests;

/// <summary>Custom loops with a scheduler, in which workers die and rejoin.</summary>
public sealed class ElasticGroupTests
{
    private const int Steps = 20;

    [Theory]
    [InlineData(0, false)]
    [InlineData(1, true)]
    [Trait("Tier", "Full")]
    public async Task A_rejoined_worker_follows_the_schedule_of_the_survivor(int victim, bool cyclesMomentum)
    {
        float[] expected = (await RunAsync(cyclesMomentum, isOwned: false, static _ => null))[0];
        Assert.All(await RunAsync(cyclesMomentum, isOwned: false, rank => rank == victim ? 7 : null), own => Assert.Equal(expected, own));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_scheduler_that_the_group_owns_outlives_every_original_worker()
    {
        float[] expected = (await RunAsync(cyclesMomentum: false, isOwned: false, static _ => null))[0];
        Assert.All(await RunAsync(cyclesMomentum: false, isOwned: true, static rank => 6 + (7 * rank)), own => Assert.Equal(expected, own));
    }

    private static async Task<float[][]> RunAsync(bool cyclesMomentum, bool isOwned, Func<int, long?> deathOf)
    {
        await using var job = new ThreadJob(2, new ElasticSize(2, 2));
        return await job.RunAsync(async options =>
        {
            using InMemoryDataset data = Models.Data();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.5);
            LRScheduler? own = isOwned ? null : Create(optimizer);
            await using var ranks = await ElasticGroup.JoinAsync(static group => new DataParallel(group), model, optimizer, options);
            if (isOwned) ranks.UseScheduler(Create);
            while (ranks.Steps < Steps)
            {
                if (options.Restarts == 0 && ranks.Steps == deathOf(options.Rank)) throw new ThreadJob.Death();
                using DisposeScope scope = NewDisposeScope();
                long before = ranks.Steps;
                (Tensor features, Tensor labels) = data.Gather(ranks.Strategy.PartOf(arange(data.Count)), CPU);
                optimizer.zero_grad();
                Models.CrossEntropy(model.call(features), labels).backward();
                ranks.Step();
                if (ranks.Steps > before) own?.step();
            }

            return Models.Parameters(model);
        });

        LRScheduler Create(optim.Optimizer optimizer) =>
            cyclesMomentum ? CyclicLR(optimizer, 0.01, 0.1, step_size_up: 4) : StepLR(optimizer, 5, 0.5);
    }
}
