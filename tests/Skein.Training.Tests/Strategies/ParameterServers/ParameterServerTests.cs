using Skein.ParameterServer;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Optimizers;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Models;
using Skein.Training.Strategies.ParameterServers;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Training with parameter servers on real sockets, against one process.</summary>
[Trait("Tier", "Full")]
public sealed class ParameterServerTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-servers-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    private static readonly TimeSpan Limit = TimeSpan.FromSeconds(60);

    private sealed record Outcome(
        IReadOnlyList<float> Losses, float[] Parameters, EvaluationReport Evaluation, IReadOnlyList<ShardStatistics> Shards);

    [Theory]
    [InlineData(1, 1)]
    [InlineData(2, 2)]
    [InlineData(3, 2)]
    public async Task Bulk_synchronous_equals_one_process(int workers, int servers)
    {
        // Batches of 24 with a tail of 4: with 3 workers the tail gives 2, 1 and 1 samples.
        Outcome expected = await TrainAsync(new SingleProcess(), Mlp);
        Outcome[] actual = await RunAsync(Settings(servers, workers, "bsp"), Mlp);
        foreach (Outcome worker in actual)
        {
            Models.AssertClose(expected.Losses, worker.Losses, 1e-4);
            Assert.Equal(actual[0].Parameters, worker.Parameters);
            Assert.Equal(expected.Evaluation.Loss, worker.Evaluation.Loss, 1e-4);
            Assert.Equal(100, worker.Evaluation.Samples);
        }
    }

    [Fact]
    public async Task One_asynchronous_worker_equals_one_process()
    {
        Outcome expected = await TrainAsync(new SingleProcess(), Mlp);
        Outcome actual = Assert.Single(await RunAsync(Settings(2, 1, "async"), Mlp));
        Models.AssertClose(expected.Losses, actual.Losses, 1e-4);
        Models.AssertClose(expected.Parameters, actual.Parameters, 1e-3, 1e-5);
        Assert.All(actual.Shards, shard => Assert.Equal([50], shard.UpdateStaleness));
    }

    [Theory]
    [InlineData("bsp")]
    [InlineData("async")]
    public async Task Ranks_that_push_as_one_host_equal_one_process_and_the_servers_see_hosts(string consistency)
    {
        Outcome expected = await TrainAsync(new SingleProcess(), Mlp);
        int hosts = consistency == "bsp" ? 2 : 1;
        JobSettings settings = Settings(2, hosts, consistency);
        await using TestServers servers = await TestServers.StartAsync(settings);
        Outcome[] actual = await RankThreads.Run(
            4, async world => await TrainAsync(await HostAggregatedServers.JoinAsync(world, 4 / hosts, servers.Options(0)), Mlp));
        foreach (Outcome rank in actual)
        {
            Models.AssertClose(expected.Losses, rank.Losses, 1e-4);
            Assert.Equal(actual[0].Parameters, rank.Parameters);
            Models.AssertClose(expected.Parameters, rank.Parameters, 1e-3, 1e-5);
        }

        Assert.All(actual[0].Shards, shard => Assert.Equal(50 * hosts, shard.Pushes));
    }

    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    public async Task Rows_on_the_servers_train_like_rows_in_the_model(int workers)
    {
        // Users repeat within a batch, so that rows have several gradients in one step.
        Outcome expected = await TrainAsync(new SingleProcess(), static () => new Biases(LocalEmbedding.Create), Ratings, Error);
        Outcome[] actual = await RunAsync(
            Settings(2, workers, "bsp") with { Optimizer = ServerOptimizerOptions.Parse("sgd") },
            static () => new Biases(static spec => new RemoteEmbedding(spec)), Ratings, Error);
        foreach (Outcome worker in actual)
        {
            Models.AssertClose(expected.Losses, worker.Losses, 1e-4);
            Assert.Equal(expected.Evaluation.Loss, worker.Evaluation.Loss, 1e-4);
        }

        Assert.Equal(15 + 15, actual[0].Shards.Sum(static shard => shard.StoredRows));
    }

    [Theory]
    [InlineData("bsp", 1, 2)]
    [InlineData("bsp", 3, 1)]
    [InlineData("async", 1, 1)]
    public async Task Rows_come_with_the_answer_to_the_push_before_and_no_bit_changes(string consistency, int workers, int accumulation)
    {
        // Indices that are no view of the batch are not known before.
        Outcome[] late = await Run(copies: true), ahead = await Run(copies: false);
        Assert.Equal(late[0].Losses, ahead[0].Losses);
        Assert.Equal(late[0].Evaluation, ahead[0].Evaluation);

        // The evaluation scores 100 samples, one micro-batch of the batch of 24 at a time.
        int evaluationPulls = 3 * (int)Math.Ceiling(100.0 * accumulation / 24);

        // 5 steps in an epoch, of which the first asks as before; 3 calls of tables, of which one computes its indices; an evaluation.
        Assert.Equal(workers * ((50 * accumulation * 3) + evaluationPulls), Assert.Single(late[0].Shards).RowPulls);
        Assert.Equal(workers * (((10 * 3) + 40) * accumulation + evaluationPulls), Assert.Single(ahead[0].Shards).RowPulls);

        async Task<Outcome[]> Run(bool copies) => await RunAsync(
            Settings(1, workers, consistency) with { Optimizer = ServerOptimizerOptions.Parse("sgd") }, () => new Twice(copies), Ratings,
            Error, accumulation: accumulation);
    }

    [Fact]
    public async Task Elastic_workers_take_every_chunk_of_every_epoch_once()
    {
        Outcome[] actual = await RunAsync(Settings(2, 2, "async") with { Elastic = true }, Mlp, steps: null);

        // Five steps of two chunks, twice.
        Assert.All(actual[0].Shards, shard => Assert.Equal(2 * 10, shard.Updates));
        Assert.Equal(actual[0].Parameters, actual[1].Parameters);
        Assert.All(actual, static worker => Assert.Equal(2 * 5, worker.Losses.Count));
    }

    [Theory]
    [InlineData("bsp", 2, 1, "none")]
    [InlineData("async", 1, 1, "none")]
    [InlineData("bsp", 2, 2, "none")]
    [InlineData("bsp", 1, 1, "topk:0.1")]
    [InlineData("bsp", 1, 2, "topk:0.1")]
    public async Task Workers_go_on_with_what_comes_next_after_a_checkpoint(
        string consistency, int workers, int ranksPerWorker, string compression)
    {
        // 5 steps in an epoch.
        (float[] Losses, long[] Schedule, int[] Epochs)[] whole = await Run(14, null);
        var options = new CheckpointOptions(directory) { EverySteps = 3, Resume = true };
        await Run(6, options);
        (float[] Losses, long[] Schedule, int[] Epochs)[] second = await Run(14, options);
        for (int worker = 0; worker < whole.Length; worker++)
        {
            Models.AssertClose(whole[worker].Losses, second[worker].Losses, 1e-6);
            Assert.Equal(whole[worker].Schedule[6..], second[worker].Schedule);
            Assert.Equal(whole[worker].Epochs[6..], second[worker].Epochs);
        }

        async Task<(float[] Losses, long[] Schedule, int[] Epochs)[]> Run(long steps, CheckpointOptions? checkpoints)
        {
            await using TestServers servers =
                await TestServers.StartAsync(Settings(2, workers, consistency) with { Compression = compression });
            if (ranksPerWorker > 1)
            {
                return await RankThreads.Run(workers * ranksPerWorker, async world =>
                    await Fit(await HostAggregatedServers.JoinAsync(world, ranksPerWorker, servers.Options(0)), steps, checkpoints));
            }

            return await Task.WhenAll(Enumerable.Range(0, workers).Select(rank => Task.Run(async () =>
                await Fit(await ParameterServerStrategy.JoinAsync(servers.Options(rank)), steps, checkpoints))));
        }

        static async Task<(float[], long[], int[])> Fit(Strategy strategy, long steps, CheckpointOptions? checkpoints)
        {
            using Strategy disposed = strategy;
            using InMemoryDataset data = Models.Data(count: 100);
            using nn.Module<Tensor, Tensor> model = Mlp();
            using var optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.9, weight_decay: 0.01);
            List<long> schedule = [];
            List<int> epochs = [];
            var trainer = new Trainer(model, optimizer, Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 24,
                MaxSteps = steps,
                Seed = 3,
                Checkpoints = checkpoints,
                LearningRate = step =>
                {
                    schedule.Add(step);
                    return 0.1 / (1 + step);
                },
                StepCompleted = step => epochs.Add(step.Epoch),
            };
            TrainingReport report = await trainer.FitAsync(data, epochs: 1000);
            return ([.. report.LossHistory], [.. schedule], [.. epochs]);
        }
    }

    [Fact]
    public async Task Servers_go_on_from_checkpoints_of_any_strategy_and_any_strategy_from_theirs()
    {
        Outcome expected = await TrainAsync(new SingleProcess(), Mlp, steps: 12);
        var options = new CheckpointOptions(directory) { EverySteps = 3, Resume = true };
        await TrainAsync(new SingleProcess(), Mlp, steps: 3, checkpoints: options);
        await RunAsync(Settings(2, 2, "bsp"), Mlp, steps: 6, checkpoints: options);
        Outcome[] servers = await RunAsync(Settings(3, 1, "bsp"), Mlp, steps: 9, checkpoints: options);
        Models.AssertClose([.. expected.Losses.Take(9)], [.. servers[0].Losses], 1e-4);
        Assert.Empty(Checkpoint.Open(options.Storage).Verify());
        Outcome single = await TrainAsync(new SingleProcess(), Mlp, steps: 12, checkpoints: options);
        Models.AssertClose([.. expected.Losses], [.. single.Losses], 1e-4);
        Models.AssertClose(expected.Parameters, single.Parameters, 1e-4);
    }

    [Fact]
    public async Task Tables_go_on_from_a_checkpoint_on_another_number_of_servers()
    {
        Outcome[] expected = await Train(2, 8, null);
        var options = new CheckpointOptions(directory) { EverySteps = 4, Resume = true };
        await Train(2, 4, options);
        Outcome[] resumed = await Train(3, 8, options);
        Assert.Equal(expected[0].Losses, resumed[0].Losses);
        Assert.Equal(expected[0].Evaluation, resumed[0].Evaluation);

        static Task<Outcome[]> Train(int servers, long steps, CheckpointOptions? checkpoints) => RunAsync(
            Settings(servers, 1, "bsp") with { Optimizer = new ServerOptimizerOptions() },
            static () => new Biases(static spec => new RemoteEmbedding(spec)), Ratings, Error, steps, checkpoints);
    }

    [Fact]
    public async Task Who_waits_for_a_worker_hears_why_it_could_not_begin()
    {
        await using TestServers servers = await TestServers.StartAsync(Settings(2, 2, "async"));
        using ParameterServerStrategy fails = await ParameterServerStrategy.JoinAsync(servers.Options(1)),
            waits = await ParameterServerStrategy.JoinAsync(servers.Options(0));
        using nn.Module<Tensor, Tensor> single = nn.Linear(2, 1, hasBias: false), model = Mlp();
        var waiting = Task.Run(() => waits.Attach(model));
        Exception cause = Assert.Throws<ArgumentException>(() => fails.Attach(single));
        MessageAssert.Names("2 servers…1 parameters…server 1", cause.Message);
        Exception heard = await Assert.ThrowsAsync<ParameterServerException>(() => waiting);
        Assert.Equal($"worker 1: {cause.Message}", heard.Message);
    }

    [Theory]
    [InlineData("none", ScalarType.Float32)]
    [InlineData("none", ScalarType.BFloat16)]
    [InlineData("topk:0.1", ScalarType.Float32)]
    public async Task Gradients_leave_during_the_backward_pass_and_no_bit_changes(string compression, ScalarType type)
    {
        using InMemoryDataset data = Models.Data(count: 1);
        float[] early = await Run(async (strategy, model, optimizer) =>
        {
            long before = 0;
            int sent = 0;
            // In the middle of the backward pass, which goes on once the last layer's gradients have left.
            long min = compression == "none" ? model.LastBytes : 1;
            model.Reached = () => sent += SpinWait.SpinUntil(() => strategy.BytesSent >= before + min, Limit) ? 1 : 0;
            Tensor Loss(Tensor output, Tensor labels)
            {
                before = strategy.BytesSent;
                return Models.CrossEntropy(output, labels);
            }

            var trainer = new Trainer(model, optimizer, Loss) { Strategy = strategy, BatchSize = 1, MaxSteps = 3 };
            await trainer.FitAsync(data, epochs: 3);
            Assert.Equal(3, sent);
        });
        // A loop of one's own pushes after its backward pass.
        float[] late = await Run((strategy, model, optimizer) =>
        {
            strategy.Attach(model);
            for (int step = 0; step < 3; step++)
            {
                optimizer.zero_grad();
                // In single precision, as a trainer takes the loss.
                Models.CrossEntropy(model.call(data.Features.to(type)).to(float32), data.Labels).backward();
                strategy.Step(optimizer);
            }

            return Task.CompletedTask;
        });
        Assert.Equal(late, early);

        async Task<float[]> Run(Func<ParameterServerStrategy, Wide, optim.Optimizer, Task> train)
        {
            await using TestServers servers = await TestServers.StartAsync(Settings(2, 1, "bsp") with { Compression = compression });
            using ParameterServerStrategy strategy =
                await ParameterServerStrategy.JoinAsync(servers.Options(0) with { Overlap = true });
            using Wide model = Models.Seeded(1, static () => new Wide()).to(type);
            using var optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.9, weight_decay: 0.01);
            await train(strategy, model, optimizer);
            return Models.Parameters(model);
        }
    }

    private static JobSettings Settings(int servers, int workers, string consistency) => new()
    {
        Servers = servers,
        Workers = workers,
        Consistency = consistency,
        Optimizer = ServerOptimizerOptions.Parse("momentum") with { WeightDecay = 0.01 },
        TimeoutSeconds = 60,
    };

    private static nn.Module<Tensor, Tensor> Mlp() => Models.Mlp();

    private static InMemoryDataset Ratings() =>
        Models.Seeded(5, static () => new InMemoryDataset(randint(0, 15, [100, 2]).add_(tensor(new long[] { 5, 0 })), rand(100)));

    private static Tensor Error(Tensor output, Tensor labels) => nn.functional.mse_loss(output, labels);

    private static async Task<Outcome[]> RunAsync(
        JobSettings settings, Func<nn.Module<Tensor, Tensor>> make, Func<InMemoryDataset>? data = null,
        Func<Tensor, Tensor, Tensor>? loss = null, long? steps = 50, CheckpointOptions? checkpoints = null, int accumulation = 1)
    {
        await using TestServers servers = await TestServers.StartAsync(settings);
        return await Task.WhenAll(Enumerable.Range(0, settings.Workers).Select(rank => Task.Run(async () =>
            await TrainAsync(
                await ParameterServerStrategy.JoinAsync(servers.Options(rank)), make, data, loss, steps, checkpoints, accumulation))));
    }

    private static async Task<Outcome> TrainAsync(
        Strategy strategy, Func<nn.Module<Tensor, Tensor>> make, Func<InMemoryDataset>? makeData = null,
        Func<Tensor, Tensor, Tensor>? loss = null, long? steps = 50, CheckpointOptions? checkpoints = null, int accumulation = 1)
    {
        using (strategy)
        {
            using InMemoryDataset data = makeData is null ? Models.Data(count: 100) : makeData();
            using nn.Module<Tensor, Tensor> model = Models.Seeded(1, make);
            using var optimizer = makeData is null
                ? optim.SGD(model.parameters(), 0.1, momentum: 0.9, weight_decay: 0.01)
                : optim.SGD(model.parameters(), 0.1);
            var trainer = new Trainer(model, optimizer, loss ?? Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 24,
                MaxSteps = steps,
                Seed = 3,
                Checkpoints = checkpoints,
                GradientAccumulation = accumulation,
            };
            TrainingReport report = await trainer.FitAsync(data, epochs: steps is null ? 2 : 1000);
            EvaluationReport evaluation = await trainer.EvaluateAsync(data);
            ParameterServerStrategy? servers = strategy as ParameterServerStrategy ?? (strategy as HostAggregatedServers)?.Leader;
            IReadOnlyList<ShardStatistics> shards = servers is null ? [] : await servers.GetStatisticsAsync();
            return new Outcome(report.LossHistory, Models.Parameters(model), evaluation, shards);
        }
    }

    /// <summary>
    /// Layers that are worth sending by themselves; one's weight is used beside its call too, so that a part of its gradient comes late.
    /// </summary>
    private sealed class Wide : nn.Module<Tensor, Tensor>
    {
        private readonly TorchSharp.Modules.Linear first = nn.Linear(20, 600), second = nn.Linear(600, 600);
        private readonly TorchSharp.Modules.Linear third = nn.Linear(600, 600), last = nn.Linear(600, 5);

        public Wide()
            : base(nameof(Wide)) => RegisterComponents();

        /// <summary>Called when the backward pass has done all but the first layer.</summary>
        public Action Reached { get; set; } = static () => { };

        public long LastBytes => (last.weight!.numel() + last.bias!.numel()) * sizeof(float);

        public override Tensor forward(Tensor input)
        {
            Tensor hidden = BackwardNotice.At(first.call(input).tanh(), () => Reached());
            Tensor beside = nn.functional.linear(hidden, third.weight!).mean();
            return last.call(third.call(second.call(hidden).tanh()).tanh()) * beside;
        }
    }

    /// <summary>A table that is called twice with parts of the batch, and one with what is computed of it.</summary>
    private sealed class Twice : nn.Module<Tensor, Tensor>
    {
        private readonly RemoteEmbedding table = new(new("table", 20, 3, 0.1f)), computed = new(new("computed", 21, 3, 0.1f));
        private readonly bool copies;

        public Twice(bool copies)
            : base(nameof(Twice))
        {
            this.copies = copies;
            RegisterComponents();
        }

        public override Tensor forward(Tensor input)
        {
            Tensor indices = copies ? input.clone() : input, first = indices.select(1, 0);
            return ((table.call(indices).sum(1) * computed.call(first + 1)) + table.call(first)).sum(1);
        }
    }

    /// <summary>The biases of a rating: one of its user, one of its item.</summary>
    private sealed class Biases : nn.Module<Tensor, Tensor>
    {
        private readonly nn.Module<Tensor, Tensor> users;
        private readonly nn.Module<Tensor, Tensor> items;

        public Biases(Func<EmbeddingSpec, nn.Module<Tensor, Tensor>> embedding)
            : base(nameof(Biases))
        {
            users = embedding(new("users", 20, 1, 0));
            items = embedding(new("items", 15, 1, 0));
            RegisterComponents();
        }

        public override Tensor forward(Tensor input) => (users.call(input.select(1, 0)) + items.call(input.select(1, 1))).squeeze(1);
    }
}
