using Skein.Collectives;
using Skein.Core.Files;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.LibTorch;
using Skein.Training.Optimizers;
using Skein.Training.Strategies.DataParallelism;
using Skein.Training.Strategies.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Muon under the strategies.</summary>
[Trait("Tier", "Full")]
public sealed class DistributedMuonTests
{
    private const double Rate = 0.01;

    private static readonly Strategies.Training Usual = new()
    {
        Model = CreateModel,
        Data = static () => Models.Data(),
        Optimizer = static parameters => new Muon((OptimizedParameters)parameters, Rate, new MuonOptions { WeightDecay = 0.1 }),
        BatchSize = 48,
        MaxGradientNorm = 0.2,
    };

    [Theory]
    [InlineData("ddp", 5)]
    [InlineData("overlap", 2)]
    [InlineData("zero1", 2)]
    [InlineData("zero2", 5)]
    [InlineData("zero3", 3)]
    [InlineData("pipeline", 2)]
    public async Task Exact_strategies_equal_one_process(string kind, int ranks) =>
        Strategies.AssertSame(await TrainAloneAsync(), await Usual.RunRanks(kind, ranks));

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero3")]
    public async Task Ranks_whose_threads_take_whole_matrices_equal_one_process(string kind)
    {
        Strategies.AssertSame(await TrainAloneAsync(), await (Usual with { Optimizer = CreateOnTwoThreads }).RunRanks(kind, 2));

        // A fit calls this on its own thread, which ends with it.
        static Muon CreateOnTwoThreads(IReadOnlyList<Parameter> parameters)
        {
            _ = IntraOpThreads.Use(2);
            return new((OptimizedParameters)parameters, Rate, new MuonOptions { WeightDecay = 0.1, GivesThreadsMatrices = true });
        }
    }

    [Fact]
    public async Task A_pipeline_of_sharded_stages_equals_one_process() => Strategies.AssertSame(
        await TrainAloneAsync(),
        await RankThreads.Run(4, async group =>
        {
            await using DeviceMesh mesh = await DeviceMesh.CreateAsync(group, MeshShape.Parse("dp=2,pp=2"));
            return await Usual.Run(new PipelineParallel(mesh[MeshShape.Pipeline], null, new ShardedDataParallel(mesh[MeshShape.Data])));
        }));

    [Fact]
    public async Task Sharded_adapters_equal_one_process()
    {
        Strategies.Training training = Usual with { Fits = [static (model, _) => Lora.Apply(model, new LoraOptions { Rank = 2 })] };
        Strategies.AssertSame(await training.Run(new SingleProcess()), await training.RunRanks("zero3"));
    }

    [Theory]
    [InlineData("local", ScalarType.Float32)]
    [InlineData("gossip", ScalarType.Float32)]
    [InlineData("ddp", ScalarType.BFloat16)]
    [InlineData("zero3", ScalarType.BFloat16)]
    public async Task Lossy_training_comes_close_to_one_process(string kind, ScalarType type)
    {
        Strategies.Outcome alone = await TrainAloneAsync();
        Strategies.Outcome[] ranks = await (Usual with { Model = () => CreateModel().to(type) }).RunRanks(kind);
        double gain = alone.Losses[0] - alone.Evaluation.Loss;
        Assert.Equal(alone.Evaluation.Loss, ranks[0].Evaluation.Loss, gain / 2);
        Assert.Equal(ranks[0].State, ranks[1].State);
    }

    [Fact]
    public async Task Float16_with_loss_scaling_comes_close_to_float32()
    {
        using InMemoryDataset data = Models.Data();
        double[] losses = await RankThreads.Run(2, async group =>
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var strategy = new DataParallel(group);
            return await FitAsync(model, strategy, MixedPrecision.Float16 with { InitialScale = 1024 });
        });
        using nn.Module<Tensor, Tensor> reference = Models.Mlp();
        Assert.Equal(await FitAsync(reference, new SingleProcess(), null), losses[0], 0.01);

        async Task<double> FitAsync(nn.Module<Tensor, Tensor> model, Strategy strategy, MixedPrecision? precision)
        {
            var trainer = new Trainer(model, Usual.Optimizer, Models.CrossEntropy) { Strategy = strategy, MixedPrecision = precision };
            return (await trainer.FitAsync(data, epochs: 3)).LossHistory[^1];
        }
    }

    [Fact]
    public async Task An_unfrozen_matrix_joins_the_matrices()
    {
        using InMemoryDataset data = Models.Data();
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        Parameter first = model.parameters().First();
        var trainer = new Trainer(model, static all => new Muon(all, Rate), Models.CrossEntropy);
        first.requires_grad = false;
        await trainer.FitAsync(data);
        first.requires_grad = true;
        await trainer.FitAsync(data);
        Assert.True(((Muon)trainer.Optimizer!).IsMatrix(first));
    }

    [Fact]
    public async Task A_custom_loop_resumes_on_other_ranks_and_strategies()
    {
        using nn.Module<Tensor, Tensor> reference = Models.Seeded(1, CreateModel);
        using var plain = new Muon(reference, Rate);
        for (int step = 0; step < 6; step++)
        {
            RunBackward(reference, plain, CreateBatch(step));
            plain.step();
        }

        using var directory = new TemporaryDirectory("skein-muon-");
        await RankThreads.Run(3, group => TakeTwoSteps("zero3", group));
        await RankThreads.Run(2, group => TakeTwoSteps("ddp", group));
        float[][] resumed = await RankThreads.Run(4, group => TakeTwoSteps("zero1", group));
        Models.AssertClose(Models.Parameters(reference), resumed[0], 1e-4, 1e-5);

        float[] TakeTwoSteps(string kind, ProcessGroup group)
        {
            using nn.Module<Tensor, Tensor> model = Models.Seeded(1, CreateModel);
            using Strategy strategy = Strategies.Create(kind, group);
            using var optimizer = new Muon(model, Rate);
            strategy.Attach(model, optimizer);
            using var checkpoints = new TrainingCheckpoints(new CheckpointOptions(directory.FullPath) { Resume = true }, strategy);
            int first = (int)(checkpoints.Load(model, optimizer)?.TotalSteps ?? 0);
            for (int step = first; step < first + 2; step++)
            {
                RunBackward(model, optimizer, strategy.PartOf(CreateBatch(step)));
                strategy.Step(optimizer);
            }

            checkpoints.Save(model, optimizer, new TrainingPosition { TotalSteps = first + 2 });
            checkpoints.Complete();
            return Models.Parameters(strategy, model);
        }
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero2")]
    public async Task A_rank_lost_during_the_orthogonalization_leaves_the_last_step_intact(string kind)
    {
        using var averaged = new Barrier(2);
        await RankThreads.Run(2, async group =>
        {
            using nn.Module<Tensor, Tensor> model = Models.Seeded(1, CreateModel);
            using Strategy strategy = Strategies.Create(kind, group);
            using var optimizer = new Muon(strategy.OptimizedParameters(model), Rate);
            RunBackward(model, optimizer, CreateBatch(0));
            strategy.Step(optimizer);
            float[] before = ReadState();
            RunBackward(model, optimizer, CreateBatch(1));
            strategy.Layout.BeginCustomStep();
            var step = new TrainingStep(optimizer, [.. optimizer.parameters()], 1, stop: false) { BeforeUpdate = FailOnRank1 };
            Exception? error = Record.Exception(() => strategy.Run(step));
            if (group.Rank == 1)
            {
                strategy.Dispose();
                await group.DisposeAsync();
                return true;
            }

            Assert.IsAssignableFrom<SkeinException>(error);
            Assert.True(strategy.IsConsistent);
            Assert.Equal(before, ReadState());
            return true;

            // Both ranks have their gradients by now.
            void FailOnRank1(StepOutcome outcome)
            {
                averaged.SignalAndWait(RankThreads.Defaults.Timeout);
                if (group.Rank == 1) throw new InvalidTimeZoneException();
            }

            float[] ReadState() =>
                [.. LearnedState.ListParts(strategy, model, optimizer)
                    .SelectMany(static part => part.Value.to(float32).data<float>().ToArray())];
        });
    }

    [Theory]
    [InlineData(false, 0, true)]
    [InlineData(true, 0, false)]
    [InlineData(true, 1e-5, true)]
    public async Task Replicas_repeat_the_work_only_if_it_is_faster_and_gives_the_same_bits(bool isFaster, double rounding, bool divides)
    {
        float[] alone = Train(null, 0);
        var exchanges = new int[2];
        // The limit splits each round into two all-gathers.
        float[][] ranks = await RankThreads.Run(2, group => Train(
            new ReplicaOrthogonalizer(group, _ => exchanges[group.Rank]++) { PrefersRepeating = isFaster, MaxInExchange = 30 },
            rounding * group.Rank));
        Assert.Equal(ranks[0], ranks[1]);
        Assert.Equal(divides ? 6 : 4, exchanges[0]);
        if (rounding == 0) Assert.Equal(alone, ranks[0]);

        static float[] Train(ReplicaOrthogonalizer? orthogonalizer, double error)
        {
            using DisposeScope scope = NewDisposeScope();
            Parameter[] weights = [new(zeros(5, 7)), new(zeros(9, 3))];
            using var optimizer = new Muon(weights, [], Rate);
            for (int step = 0; step < 6; step++)
            {
                foreach (Parameter weight in weights) weight.grad = MuonTests.CreateValues(weight.shape, step) + error;
                optimizer.StepWith(orthogonalizer, null);
            }

            return [.. weights.SelectMany(static weight => weight.data<float>().ToArray())];
        }
    }

    [Theory]
    [InlineData(true, 0)]
    [InlineData(false, 2)]
    public void Compressing_replicas_on_a_network_send_no_result_until_dividing_has_proven_faster(bool repeats, int dividedSteps)
    {
        float[] alone = Train(null);

        Ranks.Run(2, TransportKind.Tcp, group =>
        {
            var replicas = new ReplicaOrthogonalizer(group, _ => { }) { Compresses = true, PrefersRepeating = repeats };
            Assert.Equal(alone, Train(replicas));
            Assert.Equal(dividedSteps * (30 + 28) * sizeof(float) / 2, replicas.BytesSent);
            Assert.Equal(replicas.BytesSent / 2, replicas.SteadyBytes);
        }, static options => options with { StandsForCluster = true });

        static float[] Train(ReplicaOrthogonalizer? orthogonalizer)
        {
            using DisposeScope scope = NewDisposeScope();
            Parameter[] weights = [new(zeros(5, 6)), new(zeros(7, 4))];
            using var optimizer = new Muon(weights, [], Rate);
            for (int step = 0; step < 6; step++)
            {
                foreach (Parameter weight in weights) weight.grad = MuonTests.CreateValues(weight.shape, step);
                optimizer.StepWith(orthogonalizer, null);
            }

            return [.. weights.SelectMany(static weight => weight.data<float>().ToArray())];
        }
    }

    // The four ranks have three matrices, so one of them sends nothing.
    [Theory]
    [InlineData(false, false)]
    [InlineData(false, true)]
    [InlineData(true, false)]
    [InlineData(true, true)]
    public void Compressing_replicas_round_their_results_only_if_their_products_differ(bool differ, bool isStaged)
    {
        const int Count = 4, Values = (40 * 70) + (90 * 30) + (50 * 50);
        float[] exact = Step(null);
        var bytes = new (long Sent, long Uncompressed)[Count];
        var ranks = new float[Count][];

        Ranks.Run(Count, TransportKind.Tcp, group =>
        {
            using ForcedStaging? staging = isStaged ? new() : null;
            var replicas = new ReplicaOrthogonalizer(group, _ => { }) { Compresses = true, CompressesResults = differ ? true : null };
            ranks[group.Rank] = Step(replicas);
            bytes[group.Rank] = (replicas.BytesSent, replicas.UncompressedBytes);
        });

        Assert.All(ranks, weights => Assert.Equal(ranks[0], weights));
        float halfLevel = exact.Max(Math.Abs) / 254;
        Assert.InRange(exact.Zip(ranks[0], static (a, b) => Math.Abs(a - b)).Max(), 0, differ ? 1.01 * halfLevel : 0);
        Assert.Equal(Values * sizeof(float) * (Count - 1) / Count, bytes[0].Uncompressed);
        Assert.Equal(differ ? 0.25 : 1, (double)bytes[0].Sent / bytes[0].Uncompressed, 0.01);

        static float[] Step(ReplicaOrthogonalizer? orthogonalizer)
        {
            using DisposeScope scope = NewDisposeScope();
            Parameter[] weights = [new(zeros(40, 70)), new(zeros(90, 30)), new(zeros(50, 50))];
            using var optimizer = new Muon(weights, [], Rate);
            foreach (Parameter weight in weights) weight.grad = MuonTests.CreateValues(weight.shape, 0);
            optimizer.StepWith(orthogonalizer, null);
            return [.. weights.SelectMany(static weight => weight.data<float>().ToArray())];
        }
    }

    [Theory]
    [InlineData("tensor parallelism")]
    [InlineData("backup workers")]
    [InlineData("flat ZeRO shards")]
    public async Task Unsupported_uses_are_refused_by_name(string obstacle) => await RankThreads.Run(2, async group =>
    {
        Strategy strategy = obstacle switch
        {
            "tensor parallelism" => new TensorParallel(group, TensorParallelPlan.Mlp(Models.Mlp())),
            "backup workers" => await BackupWorkers.CreateAsync(group, 1),
            _ => new ShardedDataParallel(group),
        };
        Strategies.Training training = Usual with { Model = static () => Models.Mlp(), Optimizer = static all => new Muon([], all, Rate) };
        var error = await Assert.ThrowsAsync<NotSupportedException>(() => training.Run(strategy));
        Assert.Matches($"Muon .*{obstacle}", error.Message);
        return true;
    });

    private static Task<Strategies.Outcome> TrainAloneAsync() => Baseline.OnceAsync(static () => Usual.Run(new SingleProcess()));

    private static nn.Module<Tensor, Tensor> CreateModel() => nn.Sequential(
        nn.Linear(20, 24), nn.Unflatten(1, [4, 6]), nn.Tanh(), nn.Conv1d(4, 7, 3), nn.Flatten(), nn.Tanh(), nn.Linear(28, 9), nn.Tanh(),
        nn.Linear(9, 5));

    private static Tensor CreateBatch(int step) => MuonTests.CreateValues([48, 20], step);

    private static void RunBackward(nn.Module<Tensor, Tensor> model, optim.Optimizer optimizer, Tensor batch)
    {
        using DisposeScope scope = NewDisposeScope();
        optimizer.zero_grad();
        nn.functional.mse_loss(model.call(batch), batch.narrow(1, 0, 5)).backward();
    }
}
