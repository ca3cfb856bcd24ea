using Skein.ParameterServer;
using Skein.ParameterServer.Optimizers;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>
/// What the workers of an elastic job train on and measure: every sample once, wherever a fit begins and whoever takes part.
/// </summary>
public sealed class ElasticFitTests
{
    private const int Workers = 2;

    [Fact]
    public async Task Fits_of_some_steps_go_through_all_of_an_epoch()
    {
        // An epoch has five steps: three in the first fit, and in the second the other two and one of the next epoch.
        (List<int> Samples, long Reported)[] workers = await RunAsync(async worker =>
        {
            Trainer trainer = worker.Trainer(maxSteps: 3);
            TrainingReport first = await trainer.FitAsync(worker.Data, 100), second = await trainer.FitAsync(worker.Data, 100);
            Assert.Equal((3, 3, 0), (first.Steps, second.Steps, first.Epochs));
            return first.Samples + second.Samples;
        });
        IGrouping<int, int>[] times = [.. workers.SelectMany(static worker => worker.Samples).GroupBy(static sample => sample)];
        Assert.Equal(100, times.Length);
        Assert.Equal(24, times.Count(static sample => sample.Count() == 2));
        Assert.All(workers, static worker => Assert.Equal(124, worker.Reported));
    }

    [Fact]
    public async Task The_step_limit_of_worker_0_is_that_of_the_job()
    {
        (List<int> Samples, long Reported)[] workers = await RunAsync(async worker =>
            (await worker.Trainer(maxSteps: worker.Strategy.Rank == 0 ? 2 : null).FitAsync(worker.Data, 100)).Steps);
        Assert.Equal(2 * 24, workers.Sum(static worker => worker.Samples.Count));
        Assert.All(workers, static worker => Assert.Equal(2, worker.Reported));
    }

    [Fact]
    public async Task A_trainer_that_is_told_where_to_begin_leaves_out_what_came_before()
    {
        (List<int> Samples, long Reported)[] workers = await RunAsync(async worker =>
            (await worker.Trainer(batch: 20, start: 5 + 3).FitAsync(worker.Data, 2)).Samples);
        var sampler = new DistributedSampler(100, 20, 0, 1, seed: 3);
        sampler.SetEpoch(1);
        int[] rest = [.. sampler.Order.ToArray()[60..].Select(static sample => (int)sample)];
        // As with any strategy, a fit that starts within an epoch also ends within one.
        sampler.SetEpoch(3);
        int[] last = [.. sampler.Order.ToArray()[..60].Select(static sample => (int)sample)];
        int[] expected = [.. rest.Concat(Enumerable.Range(0, 100)).Concat(last).Order()];
        Assert.Equal(expected, workers.SelectMany(static worker => worker.Samples).Order());
        Assert.All(workers, static worker => Assert.Equal(200, worker.Reported));
    }

    [Fact]
    public async Task An_evaluation_without_a_worker_that_has_left_covers_all_samples()
    {
        var left = new TaskCompletionSource();
        (List<int> Samples, long Reported)[] workers = await RunAsync(async worker =>
        {
            Trainer trainer = worker.Trainer();
            await trainer.FitAsync(worker.Data);
            if (worker.Strategy.Rank == 1)
            {
                worker.Strategy.Dispose();
                left.SetResult();
                return 0;
            }

            await left.Task;
            return (await trainer.EvaluateAsync(worker.Data)).Samples;
        });
        Assert.Equal([100, 0], workers.Select(static worker => worker.Reported));
    }

    [Fact]
    public async Task An_evaluation_that_a_worker_leaves_is_repeated_by_the_others()
    {
        await RunAsync(async worker =>
        {
            int rank = worker.Strategy.Rank;
            Trainer trainer = worker.Trainer();
            await trainer.FitAsync(worker.Data);
            if (rank == 1)
            {
                var faulty = worker.Trainer(loss: static (_, _) => throw new InvalidTimeZoneException());
                await Assert.ThrowsAsync<InvalidTimeZoneException>(() => faulty.EvaluateAsync(worker.Data));
                worker.Strategy.Dispose();
                return 0;
            }

            EvaluationReport report = await trainer.EvaluateAsync(worker.Data);
            Assert.Equal(worker.Data.Count, report.Samples);
            return 0;
        });
    }

    private static async Task<(List<int> Samples, long Reported)[]> RunAsync(Func<Worker, Task<long>> run)
    {
        await using TestServers servers = await TestServers.StartAsync(new JobSettings
        {
            Servers = 1,
            Workers = Workers,
            Consistency = "async",
            Elastic = true,
            Optimizer = ServerOptimizerOptions.Parse("sgd"),
            TimeoutSeconds = 60,
        });
        return await Task.WhenAll(Enumerable.Range(0, Workers).Select(rank => Task.Run(async () =>
        {
            using var worker = new Worker(await ParameterServerStrategy.JoinAsync(servers.Options(rank)));
            return (worker.Seen, await run(worker));
        })));
    }

    /// <summary>One worker, whose samples are their numbers.</summary>
    private sealed class Worker(ParameterServerStrategy strategy) : IDisposable
    {
        private readonly nn.Module<Tensor, Tensor> model = nn.Sequential(nn.Linear(1, 1));
        private readonly List<optim.Optimizer> optimizers = [];

        public ParameterServerStrategy Strategy => strategy;

        public InMemoryDataset Data { get; } = new(Numbers(), Numbers());

        /// <summary>The samples that were trained on.</summary>
        public List<int> Seen { get; } = [];

        public Trainer Trainer(long? maxSteps = null, int batch = 24, long start = 0, Func<Tensor, Tensor, Tensor>? loss = null)
        {
            optimizers.Add(optim.SGD(model.parameters(), 1e-6));
            return new Trainer(model, optimizers[^1], loss ?? Record)
            {
                Strategy = strategy,
                BatchSize = batch,
                Seed = 3,
                MaxSteps = maxSteps,
                Position = TrainingPosition.After(start, Data.Count, batch),
            };
        }

        public void Dispose()
        {
            strategy.Dispose();
            foreach (optim.Optimizer optimizer in optimizers) optimizer.Dispose();
            model.Dispose();
            Data.Dispose();
        }

        private static Tensor Numbers() => arange(100, dtype: float32).reshape(100, 1);

        private Tensor Record(Tensor output, Tensor labels)
        {
            if (is_grad_enabled()) Seen.AddRange(labels.data<float>().ToArray().Select(static label => (int)label));
            return (output - labels).square().mean();
        }
    }
}
