using Skein.Collectives;
using Skein.Training.Compression;
using Skein.Training.Strategies.Auto;
using TorchSharp;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Under local SGD, a <see cref="DistributedLoop"/> equals two plain models that are averaged by hand.</summary>
public sealed class LoopLocalSgdTests : IDisposable
{
    private const int LocalSteps = 3, Steps = 8;

    private readonly LoopKit kit = new() { IsOnNetwork = true, Strategy = static group => new LocalSgd(group, Options) };

    private static LocalSgdOptions Options => new() { LocalSteps = LocalSteps };

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData("plain", true)]
    [InlineData("plain", false)]
    [InlineData("accumulated", true)]
    [InlineData("evaluated", true)]
    [InlineData("saved", true)]
    [InlineData("skipped", true)]
    [InlineData("skipped", false)]
    public async Task The_ranks_step_alone_and_average_at_rounds_and_at_the_edges_of_loops(string habit, bool isOnNetwork)
    {
        using var truth = new Replicas();
        for (int step = 0; step < Steps; step++)
        {
            truth.Step(step, skipsSecond: habit == "skipped" && step is 0 or 2 or 4);
            if (step % LocalSteps == LocalSteps - 1 || (step == 3 && habit is "evaluated" or "saved")) truth.Average();
        }

        truth.Average();
        kit.IsOnNetwork = isOnNetwork;
        (float[] Losses, float[] Values)[] ranks = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, CreateOptimizer(model), null, options);
            List<float> losses = [];
            foreach (int step in loop.Steps(Steps))
            {
                Tensor loss = Loss(model, loop.Batch(() => BatchOf(step)));
                if (habit == "skipped" && step is 0 or 2 or 4 && !loop.IsMain) continue;
                if (habit == "accumulated") loop.Backward(loss);
                loop.Step(habit == "accumulated" ? null : loss);
                losses.Add(loss.ToSingle());
                if (step == 3 && habit == "evaluated") loop.Sum(loop.Batches(CreateLoader()).Count());
                if (step == 3 && habit == "saved") loop.Save(Path.Combine(kit.Folder, "model.bin"));
            }

            return (losses.ToArray(), ValuesOf(model));
        });

        AssertClose(truth.Values, ranks[0].Values);
        Assert.Equal(ranks[0].Values, ranks[1].Values);
        AssertClose(truth.Losses[0], ranks[0].Losses);
        AssertClose(truth.Losses[1], ranks[1].Losses);
        Assert.Empty(kit.Warnings);
    }

    [Fact]
    public async Task Step_returns_the_mean_loss_of_the_last_round_on_every_rank()
    {
        using var truth = new Replicas();
        for (int step = 0; step < Steps; step++)
        {
            truth.Step(step);
            if (step % LocalSteps == LocalSteps - 1) truth.Average();
        }

        float[][] ranks = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, CreateOptimizer(model), null, options);
            return loop.Steps(Steps).Select(step => loop.Step(Loss(model, loop.Batch(() => BatchOf(step))))).ToArray();
        });

        // The loop's first step counts as a round.
        Range[] rounds = [0..1, 0..1, 1..3, 1..3, 1..3, 3..6, 3..6, 3..6];
        AssertClose(rounds.Select(round => truth.Losses.SelectMany(losses => losses[round]).Average()), ranks[0]);
        Assert.Equal(ranks[0], ranks[1]);
    }

    [Fact]
    public async Task A_save_on_the_main_rank_within_a_round_writes_the_mean_and_leaves_the_training_alone()
    {
        string path = Path.Combine(kit.Folder, "model.bin");
        List<float[]>[] undisturbed = await kit.RunAsync(2, options => Train(options, saves: false));
        List<float[]>[] weights = await kit.RunAsync(2, options => Train(options, saves: true));

        // The other rank learns of the call where it next negotiates.
        float[] saved = ValuesOf(CreateModel().load(path));
        float[] ofOtherRank = [.. saved.Zip(weights[0][LocalSteps], static (mean, own) => (2 * mean) - own)];
        Assert.Contains(
            weights[1].Skip(LocalSteps), step => step.Zip(ofOtherRank).All(static pair => Math.Abs(pair.First - pair.Second) < 1e-6));
        Assert.Equal(undisturbed[0], weights[0]);
        Assert.Empty(kit.Warnings);

        List<float[]> Train(DistributedLoopOptions options, bool saves)
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, CreateOptimizer(model), null, options);
            List<float[]> history = [];
            foreach (int step in loop.Steps(Steps))
            {
                loop.Step(Loss(model, loop.Batch(() => BatchOf(step))));
                history.Add(ValuesOf(model));
                if (saves && step == LocalSteps && loop.IsMain) loop.Save(path);
            }

            return history;
        }
    }

    // How far the other rank gets depends on where it next negotiates.
    [Theory]
    [InlineData(0, 2, true)]
    [InlineData(1, 4, true)]
    [InlineData(0, 4, false)]
    [InlineData(1, 6, true)]
    public async Task A_break_on_one_rank_leaves_one_model_that_can_train_on(int rank, int lastStep, bool isOnNetwork)
    {
        kit.IsOnNetwork = isOnNetwork;
        kit.Checkpoints = kit.SaveEvery(2);
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, CreateOptimizer(model), null, options);
            foreach (int epoch in loop.Epochs(2))
            {
                foreach (int step in loop.Steps(Steps))
                {
                    loop.Step(Loss(model, loop.Batch(() => BatchOf(step))));
                    if (step == lastStep && loop.Rank == rank) break;
                }
            }

            return ValuesOf(model);
        });

        Assert.Equal(values[0], values[1]);
        Assert.NotEqual(ValuesOf(CreateModel()), values[0]);
    }

    [Theory]
    [InlineData("average")]
    [InlineData("diloco")]
    public async Task A_resume_within_a_round_ends_with_the_same_bits(string outer)
    {
        var compression = new CompressionOptions { Rules = CompressionRules.Parse("topk:0.5") };
        LocalSgdOptions diloco = LocalSgdOptions.DiLoCo(LocalSteps) with { Fragments = 2, Compression = compression };
        if (outer == "diloco") kit.Strategy = group => new LocalSgd(group, diloco);
        float[][] expected = await kit.RunAsync(2, options => Train(options, diesAt: -1));

        kit.Checkpoints = kit.SaveEvery(5, resumes: true);
        await kit.RunAsync(2, options => Train(options, diesAt: 11));
        float[][] resumed = await kit.RunAsync(2, options => Train(options, diesAt: -1));

        Assert.Equal(expected, resumed);
        Assert.Equal(resumed[0], resumed[1]);
    }

    [Theory]
    [InlineData(10, false)]
    [InlineData(11, true)]
    [InlineData(13, false)]
    public async Task An_elastic_job_that_loses_a_rank_ends_with_one_model_of_all_its_steps(int diesAt, bool restarts)
    {
        (kit.Elastic, kit.Restarts) = (new ElasticSize(restarts ? 3 : 2, 3), restarts);
        float[][] values = await kit.RunAsync(3, options => Train(options, options.Group is { Rank: 1, Restarts: 0 } ? diesAt : -1));

        Assert.All(values, rank => Assert.Equal(values[0], rank));
        // The last value is the count of steps.
        Assert.Equal(2 * Steps, values[0][^1]);
        Assert.Contains(kit.Lines, static line => line.StartsWith("elastic: training continues", StringComparison.Ordinal));
    }

    [Fact]
    public async Task Weights_that_the_main_rank_loads_between_epochs_begin_the_next_round()
    {
        kit.Strategy = static group => new LocalSgd(group, Options with { OuterLearningRate = 0.5 });
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0), null, options);
            foreach (int epoch in loop.Epochs(2))
            {
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch));
                if (epoch == 0 && loop.IsMain) Initialize(model, phase: 5);
            }

            return ValuesOf(model);
        });

        Assert.All(values, static rank => Assert.Equal(ValuesOf(Initialize(CreateModel(), phase: 5)), rank));
    }

    [Fact]
    public async Task Weights_that_the_main_rank_loads_after_an_evaluation_within_a_loop_reach_all_ranks()
    {
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0), null, options);
            foreach (int step in loop.Steps(Steps))
            {
                loop.Step(Loss(model, loop.Batch(() => BatchOf(step))));
                if (step != 3) continue;
                loop.Sum(loop.Batches(CreateLoader()).Count());
                if (loop.IsMain) Initialize(model, phase: 5);
            }

            return ValuesOf(model);
        });

        Assert.All(values, static rank => Assert.Equal(ValuesOf(Initialize(CreateModel(), phase: 5)), rank));
    }

    [Fact]
    public async Task Two_models_survive_a_skipped_iteration_and_a_registered_module_is_averaged_with_them()
    {
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential first = CreateModel(), second = CreateModel(), average = CreateModel();
            using SGD ofFirst = CreateOptimizer(first), ofSecond = CreateOptimizer(second);
            using var loop = new DistributedLoop(first, ofFirst, null, options);
            loop.Add(second, ofSecond);
            loop.ExtraState.Register("average", average);
            foreach (int step in loop.Steps(Steps))
            {
                Tensor[] batch = loop.Batch(() => BatchOf(step));
                if (step == 2 && !loop.IsMain) continue;
                loop.Step(Loss(first, batch), optimizer: ofFirst);
                loop.Step(Loss(second, batch), optimizer: ofSecond);
                average.load_state_dict(first.state_dict());
            }

            return ValuesOf(first, second, average);
        });

        using var truth = new Replicas();
        for (int step = 0; step < Steps; step++)
        {
            truth.Step(step, skipsSecond: step == 2);
            if (step % LocalSteps == LocalSteps - 1) truth.Average();
        }

        truth.Average();
        Assert.All(values, rank => AssertClose([.. truth.Values, .. truth.Values, .. truth.Values], rank));
    }

    [Fact]
    public async Task A_loop_that_the_ranks_own_losses_divide_is_named_and_its_steps_are_saved()
    {
        kit.Checkpoints = kit.SaveEvery(1000, resumes: true);
        string[] errors = await kit.RunAsync(2, options => Assert.Throws<InvalidOperationException>(() => Run(options, true)).Message);
        int[] firstEpochs = await kit.RunAsync(2, options => Run(options, evaluatesOnMain: false));

        Assert.All(errors, static error => Assert.Contains("decide by loop.Mean(loss)", error));
        Assert.All(firstEpochs, static epoch => Assert.InRange(epoch, 1, 2));

        static int Run(DistributedLoopOptions options, bool evaluatesOnMain)
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, CreateOptimizer(model), null, options);
            List<int> epochs = [];
            foreach (int epoch in loop.Epochs(3))
            {
                epochs.Add(epoch);
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch));
                if (epoch == 1 && (loop.IsMain || !evaluatesOnMain)) loop.Sum(loop.Batches(CreateLoader()).Count());
            }

            return epochs[0];
        }
    }

    [Fact]
    public void Auto_counts_the_all_reduces_of_batch_norm_against_data_parallelism()
    {
        var costs = new SyncCosts(Ranks: 2, GradientBytes: 1000, new LinkSpeed(Latency: 0.002, BytesPerSecond: 1e9), ComputeSeconds: 0.05);

        Assert.True(costs.Choose(maxLocalSteps: 16).IsExact);
        Assert.True((costs with { PassAllReduces = 48 }).Choose(maxLocalSteps: 16).IsLocal);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task Auto_changes_between_data_parallelism_and_local_steps(bool stepsItself)
    {
        using var truth = new Replicas(momentum: 0);
        for (int step = 0; step < Steps; step++)
        {
            truth.Step(step);
            // Without momentum, a step of data parallelism is a local step and an average.
            if (step is not (2 or 3 or 6)) truth.Average();
        }

        kit.Strategy = ReplayAuto;
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using SGD optimizer = CreateOptimizer(model, momentum: 0);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            Func<Tensor, float> train = stepsItself ? loss => StepAlone(loss, optimizer) : loss => loop.Step(loss);
            foreach (int step in loop.Steps(Steps)) train(Loss(model, loop.Batch(() => BatchOf(step))));
            return ValuesOf(model);
        });

        Assert.All(values, rank => AssertClose(truth.Values, rank));
        Assert.Contains(kit.Lines, static line => line.Contains("chose local SGD with 3 local steps", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData(1, false)]
    [InlineData(4, false)]
    [InlineData(6, false)]
    [InlineData(1, true)]
    [InlineData(2, true)]
    [InlineData(4, true)]
    [InlineData(5, true)]
    public async Task A_break_on_one_rank_leaves_one_model_whichever_method_auto_takes_next(int lastStep, bool stepsItself)
    {
        kit.Strategy = ReplayAuto;
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel(hasBatchNorm: true);
            using SGD optimizer = CreateOptimizer(model);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            Func<Tensor, float> train = stepsItself ? loss => StepAlone(loss, optimizer) : loss => loop.Step(loss);
            foreach (int step in loop.Steps(Steps))
            {
                train(Loss(model, loop.Batch(() => BatchOf(step))));
                if (step == lastStep && loop.IsMain) break;
            }

            return ValuesOf(model);
        });

        Assert.Equal(values[0], values[1]);
    }

    [Theory]
    [InlineData(-1, false)]
    [InlineData(1, false)]
    [InlineData(2, true)]
    public async Task The_programs_own_steps_are_averaged_after_each_round(int skipped, bool isOnNetwork)
    {
        using var truth = new Replicas();
        for (int step = 0; step < 6; step++)
        {
            truth.Step(step, skipsSecond: step == skipped);
            if (step % 3 == 2) truth.Average();
        }

        kit.IsOnNetwork = isOnNetwork;
        kit.Strategy = static group => new LocalSgd(group, new() { LocalSteps = 3 });
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using SGD optimizer = CreateOptimizer(model);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            foreach (int step in loop.Steps(6))
            {
                Tensor loss = Loss(model, loop.Batch(() => BatchOf(step)));
                if (step != skipped || loop.IsMain) StepAlone(loss, optimizer);
            }

            return ValuesOf(model);
        });

        Assert.All(values, rank => AssertClose(truth.Values, rank));
    }

    [Fact]
    public async Task A_step_outside_all_loops_is_refused_by_name()
    {
        string[] errors = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, CreateOptimizer(model), null, options);
            return Assert.Throws<NotSupportedException>(() => loop.Step(Loss(model, loop.Batch(() => BatchOf(0))))).Message;
        });

        Assert.All(errors, static error => Assert.Contains("local SGD needs every Step to be inside", error));
    }

    private static SGD CreateOptimizer(nn.Module model, double momentum = 0.5) => optim.SGD(model.parameters(), 0.05, momentum);

    // Two steps of data parallelism, a round of local SGD, one step of data parallelism, and then local SGD again.
    private static AutoStrategy ReplayAuto(ProcessGroup group)
    {
        var strategy = new AutoStrategy(group);
        const string name = AutoStrategy.ChoiceName;
        strategy.Choices.Replay([new(2, name, "none 3 0"), new(5, name, "none 1 0"), new(6, name, "none 3 0")]);
        return strategy;
    }

    private static Tensor[] BatchOf(int step) => [Features.narrow(0, 2 * step, 8), Labels.narrow(0, 2 * step, 8)];

    private static float[] Train(DistributedLoopOptions options, int diesAt)
    {
        using Sequential model = CreateModel(hasBatchNorm: true);
        using var loop = new DistributedLoop(model, CreateOptimizer(model), null, options);
        int steps = 0;
        loop.ExtraState.Register(() => steps);
        foreach (int epoch in loop.Epochs(2))
        {
            foreach (int step in loop.Steps(Steps))
            {
                if (steps == diesAt) throw new ThreadJob.Death();
                loop.Step(Loss(model, loop.Batch(() => BatchOf(step))), maxNorm: 1, weight: 1 + ((step + loop.Rank) % 3));
                steps++;
            }
        }

        return [.. ValuesOf(model), steps];
    }

    /// <summary>Two models without Skein, each of which trains on its half of a batch.</summary>
    private sealed class Replicas : IDisposable
    {
        private readonly Sequential[] models = [CreateModel(), CreateModel()];
        private readonly SGD[] optimizers;

        public Replicas(double momentum = 0.5) => optimizers = Array.ConvertAll(models, model => CreateOptimizer(model, momentum));

        public List<float>[] Losses { get; } = [[], []];

        public float[] Values => ValuesOf(models[0]);

        public void Step(int step, bool skipsSecond = false)
        {
            for (int rank = 0; rank < (skipsSecond ? 1 : 2); rank++)
            {
                Tensor[] half = Array.ConvertAll(BatchOf(step), rows => rows.narrow(0, 4 * rank, 4));
                Losses[rank].Add(StepAlone(Loss(models[rank], half), optimizers[rank]));
            }
        }

        public void Average()
        {
            using var noGradient = no_grad();
            foreach ((Parameter first, Parameter second) in models[0].parameters().Zip(models[1].parameters()))
            {
                second.copy_(first.add_(second).div_(2));
            }
        }

        public void Dispose() => Array.ForEach(models, static model => model.Dispose());
    }
}
