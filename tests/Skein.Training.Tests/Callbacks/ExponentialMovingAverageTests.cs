using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Elastic;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

public sealed class ExponentialMovingAverageTests : IDisposable
{
    private const int Steps = 6, Rows = 24;
    private const double Decay = 0.75;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-ema-").FullName;
    private readonly InMemoryDataset data = Models.Data(count: Rows);

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero1")]
    [InlineData("zero2")]
    [InlineData("zero3")]
    [InlineData("pipeline")]
    [InlineData("tensor")]
    [Trait("Tier", "Full")]
    public async Task The_average_equals_plain_TorchSharp_also_when_resumed_on_other_ranks(string kind)
    {
        (float[] weights, float[] average) = TrainPlain();
        await RankThreads.Run(3, group => FitAsync(Strategies.Create("zero3", group), Steps / 2));
        Assert.All(await RankThreads.Run(2, group => FitAsync(Create(kind, group), Steps, resumed: Steps / 2)), rank =>
        {
            Models.AssertClose(average, rank.Average, 1e-4, 1e-6);
            Models.AssertClose(weights, rank.Weights, 1e-4, 1e-6);
        });
    }

    [Theory]
    [InlineData("local")]
    [InlineData("gossip")]
    public async Task Ranks_that_take_local_steps_apply_one_average(string kind)
    {
        (float[] Weights, float[] Average)[] ranks = await RankThreads.Run(2, group => FitAsync(Create(kind, group), Steps));
        Assert.Equal(ranks[0].Average, ranks[1].Average);
        Models.AssertClose(TrainPlain().Average, ranks[0].Average, 0, 0.01);
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero3")]
    [InlineData("local")]
    [Trait("Tier", "Full")]
    public async Task A_stop_while_it_is_applied_saves_the_trained_weights(string kind)
    {
        const int StopEpoch = 3;
        (float[] weights, double[] losses) = (await RankThreads.Run(2, group => TrainAsync(group, "whole", stops: false)))[0];
        await RankThreads.Run(2, group => Assert.ThrowsAsync<TrainingCanceledException>(() => TrainAsync(group, "stopped", stops: true)));

        (float[] Weights, double[] Losses) resumed = (await RankThreads.Run(2, group => TrainAsync(group, "stopped", stops: false)))[0];

        Assert.Equal(weights, resumed.Weights);
        // The fits that the checkpoint has completed all leave its average.
        Assert.Equal([.. Enumerable.Repeat(losses[StopEpoch], StopEpoch), .. losses[StopEpoch..]], resumed.Losses);

        async Task<(float[], double[])> TrainAsync(ProcessGroup group, string run, bool stops)
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using Strategy strategy = Create(kind, group);
            using var average = new ExponentialMovingAverage(Decay);
            using var signal = new CancellationTokenSource();
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = Rows,
                Callbacks = [average],
                Checkpoints = new(Path.Combine(directory, run)) { Resume = true },
            };
            var scores = new double[Steps];
            for (int epoch = 0; epoch < Steps; epoch++)
            {
                await trainer.FitAsync(data, 1, signal.Token);
                if (stops && epoch == StopEpoch)
                {
                    trainer.RequestCheckpoint();
                    await signal.CancelAsync();
                }

                using (average.Apply()) scores[epoch] = (await trainer.EvaluateAsync(data, signal.Token)).Loss;
            }

            return (Models.Parameters(strategy, model), scores);
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_custom_loop_saves_and_resumes_it_and_each_rank_holds_only_its_share()
    {
        (float[] weights, float[] expected) = TrainPlain();
        await RankThreads.Run(2, group => Train(group, Steps / 2));
        Assert.All(await RankThreads.Run(3, group => Train(group, Steps)), rank => Models.AssertClose(expected, rank, 1e-4, 1e-6));

        float[] Train(ProcessGroup group, int steps)
        {
            using DisposeScope scope = NewDisposeScope();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var strategy = new ShardedDataParallel(group);
            using SGD optimizer = optim.SGD(strategy.OptimizedParameters(model), 0.1);
            using var average = new ExponentialMovingAverage(Decay);
            average.Attach(strategy, model);
            using var checkpoints = new TrainingCheckpoints(new(directory) { Resume = true }, strategy);
            for (long step = checkpoints.Load(model, optimizer)?.TotalSteps ?? 0; step < steps; step++)
            {
                Models.CrossEntropy(model.call(strategy.PartOf(data.Features)), strategy.PartOf(data.Labels)).backward();
                strategy.Step(optimizer);
                average.Update();
            }

            checkpoints.Save(model, optimizer, default(TrainingPosition) with { TotalSteps = steps });
            checkpoints.Complete();
            long held = strategy.AddedState.Single()().Sum(static part => part.Value.numel());
            Assert.InRange(held, 1, 1.2 * weights.Length / group.WorldSize);
            using (average.Apply()) return Models.Parameters(strategy, model);
        }
    }

    [Fact]
    public async Task It_can_be_applied_while_the_parameters_are_gathered()
    {
        (float[] weights, float[] expected) = TrainPlain();
        await RankThreads.Run(2, async group =>
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var strategy = new ShardedDataParallel(group);
            using var average = new ExponentialMovingAverage(Decay);
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = Rows,
                Callbacks = [average],
            };
            await trainer.FitAsync(data, Steps);
            using (strategy.GatherParameters())
            using (average.Apply())
            {
                Models.AssertClose(expected, Models.Parameters(model), 1e-4, 1e-6);
            }

            Models.AssertClose(weights, Models.Parameters(strategy, model), 1e-4, 1e-6);
            return 0;
        });
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task It_survives_the_loss_of_a_rank()
    {
        float[] expected = TrainPlain().Average;
        await using var job = new ThreadJob(2, new ElasticSize(2, 2));
        float[][] ranks = await job.RunAsync(async options =>
        {
            using var average = new ExponentialMovingAverage(Decay);
            nn.Module<Tensor, Tensor> model = null!;
            await using var elastic = new ElasticTrainer<(Tensor, Tensor)>(
                group => new Trainer(model = Models.Mlp(), static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
                {
                    Strategy = new ShardedDataParallel(group),
                    BatchSize = Rows,
                    Callbacks = [average],
                    StepCompleted = step =>
                    {
                        if (step.Step == 4 && options is { Rank: 1, Restarts: 0 }) throw new ThreadJob.Death();
                    },
                },
                options);
            await elastic.FitAsync(data, Steps);
            using (average.Apply()) return Models.Parameters(elastic.Trainer!.Strategy, model);
        });
        Assert.All(ranks, rank => Models.AssertClose(expected, rank, 1e-4, 1e-6));
    }

    private static Strategy Create(string kind, ProcessGroup group) => kind == "tensor"
        ? new TensorParallel(group, new(new("0", TensorParallelKind.Column), new("2", TensorParallelKind.Row)))
        : Strategies.Create(kind, group);

    private async Task<(float[] Weights, float[] Average)> FitAsync(Strategy strategy, int steps, int resumed = 0)
    {
        int trained = 0;
        using (strategy)
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var average = new ExponentialMovingAverage(Decay);
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = Rows,
                Callbacks = [average],
                Checkpoints = new(directory) { Resume = true, EverySteps = Steps / 2 },
                StepCompleted = _ => trained++,
            };
            await trainer.FitAsync(data, steps);
            Assert.Equal(steps - resumed, trained);
            float[] averaged;
            using (average.Apply())
            {
                await trainer.EvaluateAsync(data);
                averaged = Models.Parameters(strategy, model);
            }

            return (Models.Parameters(strategy, model), averaged);
        }
    }

    private (float[] Weights, float[] Average) TrainPlain()
    {
        using DisposeScope scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using SGD optimizer = optim.SGD(model.parameters(), 0.1);
        float[]? average = null;
        for (int step = 0; step < Steps; step++)
        {
            optimizer.zero_grad();
            Models.CrossEntropy(model.call(data.Features), data.Labels).backward();
            optimizer.step();
            float[] weights = Models.Parameters(model);
            average = [.. (average ?? weights).Zip(weights, static (mean, weight) => (float)((Decay * mean) + ((1 - Decay) * weight)))];
        }

        return (Models.Parameters(model), average!);
    }
}
