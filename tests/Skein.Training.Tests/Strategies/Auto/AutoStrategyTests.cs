using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Elastic;
using Skein.Training.Strategies;
using Skein.Training.Strategies.Auto;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>The automatic strategy's changes of method, which a script dictates as in a replay.</summary>
public sealed class AutoStrategyTests : IDisposable
{
    private const int Batch = 24, Seed = 3;
    private const double Rate = 0.1, Momentum = 0.9;

    private static readonly (int Step, string Method)[] Ladder =
        [(0, "none 1 0"), (3, "int8 1 1024"), (6, "qsgd:4 1 65536"), (9, "int8 2 0"), (13, "int8 4 0"), (21, "none 1 0")];

    private readonly InMemoryDataset data = Models.Data();
    private readonly string directory = Directory.CreateTempSubdirectory("skein-auto-").FullName;

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Fact]
    public async Task Ranks_that_share_memory_equal_one_process()
    {
        var training = new Strategies.Training { Model = static () => Models.Mlp(), Data = static () => Models.Data(90), Accumulation = 2 };
        Strategies.AssertSame(
            await training.Run(new SingleProcess()), await RankThreads.Run(3, group => training.Run(new AutoStrategy(group))));
    }

    [Fact]
    public async Task Local_steps_between_exact_ones_end_where_the_algorithm_on_paper_does()
    {
        const int Ranks = 3, Steps = 16;
        float[][] actual = await RankThreads.Run(Ranks, async group =>
        {
            using AutoStrategy strategy = Follow(group, (0, "none 1 0"), (3, "none 4 0"), (11, "none 1 0"));
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var optimizer = optim.SGD(model.parameters(), Rate, Momentum);
            var trainer = new Trainer(model, optimizer, Models.CrossEntropy) { Strategy = strategy, BatchSize = Batch, Seed = Seed };
            await trainer.FitAsync(data, Steps * Batch / data.Count);
            return Models.Parameters(model);
        });

        Models.AssertClose(TrainOnPaper(Ranks, Steps, firstLocal: 3, lastLocal: 10, interval: 4), actual[0], 1e-4, 1e-6);
        Assert.All(actual, rank => Assert.Equal(actual[0], rank));
    }

    [Fact]
    public async Task Replicas_are_equal_in_every_step_after_local_steps_with_Adam()
    {
        List<string>[] checksums = await RankThreads.Run(3, async group =>
        {
            using AutoStrategy strategy = Follow(group, Ladder);
            List<string> afterSteps = [];
            await TrainAsync(strategy, steps: 26, ended: model => afterSteps.Add(ParameterChecksum.Of(model)));
            return afterSteps;
        });

        int[] differing = [.. Enumerable.Range(1, 26).Where(step => checksums.Any(rank => rank[step - 1] != checksums[0][step - 1]))];
        Assert.Equal([10, 12, 14, 15, 16, 18, 19, 20], differing);
    }

    [Theory]
    [InlineData(5)]
    [InlineData(8)]
    [InlineData(15)]
    [InlineData(21)]
    [Trait("Tier", "Full")]
    public async Task A_resumed_run_equals_an_uninterrupted_one(int interruption)
    {
        float[][] expected = await RunAsync(26, null);
        await RunAsync(interruption, new(directory) { EverySteps = interruption });
        Assert.Equal(expected, await RunAsync(26, new(directory) { Resume = true }));

        Task<float[][]> RunAsync(int steps, CheckpointOptions? checkpoints) => RankThreads.Run(2, async group =>
        {
            using AutoStrategy strategy = Follow(group, Ladder);
            float[] parameters = await TrainAsync(strategy, steps, checkpoints);
            Assert.Equal(Math.Min(steps, 21) - 3, strategy.LossySteps);
            return parameters;
        });
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Local_steps_resume_exactly_synchronized_on_ranks_that_share_memory()
    {
        await RankThreads.Run(3, async group =>
        {
            using AutoStrategy strategy = Follow(group, Ladder);
            return await TrainAsync(strategy, steps: 15, new(directory) { EverySteps = 15 });
        });

        float[][] ends = await RankThreads.Run(2, async group =>
        {
            using var strategy = new AutoStrategy(group);
            float[] parameters = await TrainAsync(strategy, steps: 24, new(directory) { Resume = true });
            Assert.Equal(SyncMethod.Exact, strategy.Method);
            return parameters;
        });
        Assert.Equal(ends[0], ends[1]);
    }

    [Fact]
    public async Task A_moving_average_is_the_same_after_a_resume_that_follows_local_steps()
    {
        float[][] uninterrupted = await RankThreads.Run(2, AverageAsync);
        float[][] resumed = await RankThreads.Run(2, AverageAsync);
        Models.AssertClose(uninterrupted[0], resumed[0], 1e-6);

        async Task<float[]> AverageAsync(ProcessGroup group)
        {
            using AutoStrategy strategy = Follow(group, (0, "none 1 0"), (2, "none 4 0"), (6, "none 1 0"));
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var optimizer = optim.SGD(model.parameters(), Rate);
            using var average = new ExponentialMovingAverage(0.8);
            var trainer = new Trainer(model, optimizer, Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = Batch,
                Callbacks = [average],
                Checkpoints = new(directory) { EverySteps = 8, Resume = true },
            };
            await trainer.FitAsync(data, 2);
            using (average.Apply()) return Models.Parameters(model);
        }
    }

    [Theory]
    [InlineData(5)]
    [InlineData(9)]
    [InlineData(15)]
    [InlineData(21)]
    [Trait("Tier", "Full")]
    public async Task Survivors_of_a_lost_worker_finish_with_one_model(int death)
    {
        await using var job = new ThreadJob(3, new ElasticSize(2, 3));
        (float[] Parameters, TrainingReport Report)[] ends = await job.RunAsync(TrainUntilDeathAsync, restarts: false);

        Assert.Equal(2, ends.Length);
        Assert.Equal(ends[0].Parameters, ends[1].Parameters);
        Assert.Equal(32, ends[0].Report.Steps);
        using var single = new SingleProcess();
        float[] alone = await TrainAsync(single, steps: 32);
        using nn.Module<Tensor, Tensor> untrained = Models.Mlp();
        Assert.InRange(Distance(ends[0].Parameters, alone), 0, 0.5 * Distance(Models.Parameters(untrained), alone));

        async Task<(float[], TrainingReport)> TrainUntilDeathAsync(ProcessGroupOptions options)
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            await using var elastic = new ElasticTrainer<(Tensor, Tensor)>(
                group => CreateTrainer(Follow(group, Ladder), model, 32, null, Die), options);
            TrainingReport report = await elastic.FitAsync(data, 8);
            return (Models.Parameters(model), report);

            void Die(StepInfo step)
            {
                if (options.Rank == 1 && step.Step == death) throw new ThreadJob.Death();
            }
        }

        static double Distance(float[] first, float[] second) => Math.Sqrt(first.Zip(second, static (a, b) => (a - b) * (a - b)).Sum());
    }

    [Fact]
    public async Task A_very_slow_link_is_compressed_from_the_first_step_and_the_choice_is_recorded()
    {
        await RankThreads.Run(2, async group =>
        {
            using var strategy = new AutoStrategy(group) { MeasureLink = static () => new LinkSpeed(Latency: 0, BytesPerSecond: 100) };
            List<TimedChoice> log = [];
            strategy.Choices.WriteTo(log.Add, step: 0);
            await TrainAsync(strategy, steps: 2);
            Assert.Equal(("qsgd:4", 1), ($"{strategy.Compression}", strategy.LocalSteps));
            Assert.Equal([new(0, "strategy", "qsgd:4 1 65536")], log);
            return 0;
        });
    }

    [Theory]
    [InlineData(true, false, null)]
    [InlineData(false, false, "shuffled")]
    [InlineData(true, true, "training loss")]
    public async Task A_fit_names_what_rules_local_steps_out(bool shuffles, bool hasPlateau, string? expected)
    {
        using var strategy = new SingleProcess();
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using var optimizer = optim.SGD(model.parameters(), Rate);
        var trainer = new Trainer(model, optimizer, Models.CrossEntropy)
        {
            Strategy = strategy,
            Shuffle = shuffles,
            EpochScheduler = hasPlateau ? static one => optim.lr_scheduler.ReduceLROnPlateau(one) : null,
        };

        await trainer.FitAsync(data);

        if (expected is null) Assert.Null(strategy.ObstacleToLocalSteps);
        else Assert.Contains(expected, strategy.ObstacleToLocalSteps, StringComparison.Ordinal);
    }

    [Fact]
    public async Task Loss_terms_keep_their_scale_when_the_method_changes() => await RankThreads.Run(3, async group =>
    {
        using AutoStrategy strategy = Follow(group, (0, "none 1 0"), (1, "none 2 0"), (3, "none 1 0"));
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using var optimizer = optim.SGD(model.parameters(), Rate);
        var trainer = new Trainer<(Tensor Features, Tensor Labels)>(model, optimizer, batch => ComputeConstantLoss(batch.Features))
        {
            Strategy = strategy,
            BatchSize = Batch,
            GradientAccumulation = 2,
        };
        TrainingReport report = await trainer.FitAsync(data);
        Models.AssertClose([2, 2, 2, 2], [.. report.LossHistory], 1e-6);
        return true;

        LossTerms ComputeConstantLoss(Tensor features) => new LossTerms().Add("two", new((model.call(features).sum() * 0) + 6, 3));
    });

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public async Task Adam_has_a_higher_rate_only_on_request_and_during_local_steps(bool raises) => await RankThreads.Run(2, async group =>
    {
        using AutoStrategy strategy = Follow(group, (0, "none 1 0"), (1, "none 2 0"), (3, "none 1 0"));
        if (raises) strategy.RaisesAdamRate = true;
        using var constant = new InMemoryDataset(ones(8, 1), zeros(8));
        using var model = nn.Linear(1, 1, hasBias: false);
        nn.init.zeros_(model.weight);
        using var optimizer = optim.Adam(model.parameters(), Rate);
        await new Trainer(model, optimizer, static (output, _) => output.mean()) { Strategy = strategy, BatchSize = 2 }.FitAsync(constant);
        // With a constant gradient, Adam's step is its rate.
        double factor = raises ? Math.Cbrt(2) : 1;
        Assert.Equal(-Rate * (2 + (2 * factor)), model.weight.ToDouble(), 1e-5);
        return true;
    });

    private static AutoStrategy Follow(ProcessGroup group, params (int Step, string Method)[] script)
    {
        var strategy = new AutoStrategy(group);
        strategy.Choices.Replay(script.Select(static entry => new TimedChoice(entry.Step, AutoStrategy.ChoiceName, entry.Method)));
        return strategy;
    }

    private static Trainer CreateTrainer(
        Strategy strategy, nn.Module<Tensor, Tensor> model, int steps, CheckpointOptions? checkpoints, Action<StepInfo> ended) =>
        new(model, static parameters => optim.Adam(parameters, 0.01), Models.CrossEntropy)
        {
            Strategy = strategy,
            BatchSize = Batch,
            MaxSteps = steps,
            Checkpoints = checkpoints,
            StepCompleted = ended,
        };

    private async Task<float[]> TrainAsync(
        Strategy strategy, int steps, CheckpointOptions? checkpoints = null, Action<nn.Module>? ended = null)
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        Trainer trainer = CreateTrainer(strategy, model, steps, checkpoints, _ => ended?.Invoke(model));
        await trainer.FitAsync(data, 100);
        trainer.Optimizer!.Dispose();
        return Models.Parameters(model);
    }

    /// <summary>SGD with momentum on flat vectors, one for each rank. Steps count from 0.</summary>
    private float[] TrainOnPaper(int ranks, int steps, int firstLocal, int lastLocal, int interval)
    {
        using DisposeScope scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        Tensor weights = tensor(Models.Parameters(model)).repeat(ranks, 1);
        Tensor velocities = zeros_like(weights);
        var sampler = new DistributedSampler(data.Count, Batch, 0, 1, Seed);
        for (int step = 0; step < steps; step++)
        {
            sampler.SetEpoch(step / sampler.BatchesPerEpoch);
            long[][] shares = [.. sampler.LocalIndices(step % sampler.BatchesPerEpoch).ToArray().Chunk(Batch / ranks)];
            Tensor gradients = stack([.. shares.Select((share, rank) => ComputeGradient(weights[rank], share))]);
            bool isLocal = step >= firstLocal && step <= lastLocal;
            if (step == lastLocal + 1) velocities = Average(velocities);
            velocities = (Momentum * velocities) + (isLocal ? gradients : Average(gradients));
            weights -= Rate * velocities;
            if (isLocal && (step - firstLocal + 1) % interval == 0) weights = Average(weights);
        }

        return [.. weights[0].data<float>()];

        Tensor Average(Tensor values) => values.mean([0], keepdim: true).repeat(ranks, 1);

        Tensor ComputeGradient(Tensor flat, long[] samples)
        {
            Tensor[] parts = flat.split([.. model.parameters().Select(static parameter => parameter.numel())]);
            using (no_grad())
            {
                foreach ((Tensor parameter, Tensor part) in model.parameters().Zip(parts)) parameter.copy_(part.view_as(parameter));
            }

            model.zero_grad();
            (Tensor features, Tensor labels) = data.Gather(samples, CPU);
            Models.CrossEntropy(model.call(features), labels).backward();
            return tensor([.. Models.Gradients(model).SelectMany(static values => values)], ScalarType.Float32);
        }
    }
}
