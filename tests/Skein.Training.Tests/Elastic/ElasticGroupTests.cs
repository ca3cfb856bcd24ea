using Skein.Collectives;
using Skein.TestKit;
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

    [Theory]
    [InlineData("evaluation", 1)]
    [InlineData("step", 0)]
    [InlineData("never", 0)]
    [Trait("Tier", "Full")]
    public async Task Only_a_job_that_has_lost_its_model_says_that_it_starts_again(string death, int warnings)
    {
        var logger = new RecordingLogger();
        await using var job = new ThreadJob(2, new ElasticSize(2, 2));
        long[] starts = await job.RunAsync(async options =>
        {
            long start = await TrainAsync(options);
            // A second model rightly starts from step 0.
            if (death == "never") await TrainAsync(options);
            return start;
        });
        Assert.Equal(death == "step" ? 3 : 0, starts.Max());
        Assert.Equal(warnings, logger.Warnings.Length);
        Assert.All(logger.Warnings, static warning => Assert.Matches("from step 0.*DistributedLoop", warning));

        async Task<long> TrainAsync(ProcessGroupOptions options)
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var optimizer = optim.SGD(model.parameters(), 0.1);
            await using var ranks = await ElasticGroup.JoinAsync(Create, model, optimizer, options);
            long start = ranks.Steps;
            while (ranks.Steps < 5)
            {
                using DisposeScope scope = NewDisposeScope();
                if (death != "never" && options is { Restarts: 0, Rank: 1 } && ranks.Steps == 3) throw new ThreadJob.Death();
                bool hasFailed = death == "evaluation" && Record.Exception(() => ranks.Strategy.Gather([1])) is PeerLostException;
                if (hasFailed) throw new ThreadJob.Death();
                optimizer.zero_grad();
                model.call(ones(1, 20)).sum().backward();
                ranks.Step();
            }

            return start;
        }

        Strategy Create(ProcessGroup group) => new DataParallel(group) { LoopCheck = { Logger = logger } };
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
