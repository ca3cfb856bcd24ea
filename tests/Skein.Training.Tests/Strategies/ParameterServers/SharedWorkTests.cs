using Skein.ParameterServer;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>
/// Workers that do not wait for each other still train each sample once in an epoch. The model has a weight for each sample, which grows
/// by the learning rate whenever that sample is trained, so the final weights count what the servers have applied.
/// </summary>
[Trait("Tier", "Full")]
public sealed class SharedWorkTests : IDisposable
{
    private const int Samples = 48;
    private const int Batch = 12;
    private const int Chunk = Batch / 2;
    private const int Epochs = 5;
    private const int Steps = Epochs * Samples / Batch;

    private static readonly TimeSpan Limit = TimeSpan.FromSeconds(60);

    private readonly string directory = Directory.CreateTempSubdirectory("skein-shared-work-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData(0, null)]
    [InlineData(1, null)]
    [InlineData(1, 7)]
    public async Task A_fast_worker_trains_all_that_a_slow_one_has_not_taken_and_both_count_the_jobs_steps(int slow, int? maxSteps)
    {
        int steps = maxSteps ?? Steps;
        int chunksOfFast = (2 * steps) - 1;
        using var isDone = new ManualResetEventSlim();
        Worker[] workers = await RunAsync(Settings("async"), worker =>
        {
            worker.MaxSteps = maxSteps;
            worker.OnChunk = chunk =>
            {
                if (worker.Rank == slow) Assert.True(isDone.Wait(Limit));
                else if (chunk == chunksOfFast) isDone.Set();
            };
        });

        Assert.Equal(1, workers[slow].Chunks);
        Assert.Equal(steps * Batch, workers[0].Counts.Sum());
        Assert.Equal(steps * Batch, workers.Sum(static worker => worker.Seen.Sum(static step => step.OwnSamples)));
        Assert.All(workers, worker => Assert.Equal(Enumerable.Range(1, steps), worker.Seen.Select(static step => (int)step.Step)));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_chunk_has_the_learning_rate_of_its_step_in_the_job(bool isElastic)
    {
        const int StepsOfEpoch = Samples / Batch;
        using var isAhead = new ManualResetEventSlim();
        Worker[] workers = await RunAsync(Settings("async") with { Elastic = isElastic }, worker =>
        {
            worker.Rate = static step => step + 1;
            worker.OnChunk = chunk =>
            {
                if (worker.Rank == 1) Assert.True(isAhead.Wait(Limit));
                else if (chunk == (2 * StepsOfEpoch) - 1) isAhead.Set();
            };
        });

        IEnumerable<double> expected = Enumerable.Range(1, Steps).SelectMany(static rate => (double[])[rate, rate]);
        Assert.Equal(expected, workers.SelectMany(static worker => worker.Rates).Order());
    }

    [Fact]
    public async Task A_validation_sees_the_whole_epoch_and_is_divided_by_speed()
    {
        using var isAhead = new ManualResetEventSlim();
        Worker[] workers = await RunAsync(Settings("async"), worker =>
        {
            worker.Validates = true;
            worker.MaxSteps = Samples / Batch;
            worker.OnChunk = chunk =>
            {
                if (worker.Rank == 1) Assert.True(isAhead.Wait(Limit));
                else if (chunk == 7) isAhead.Set();
            };
        });

        Assert.Equal([7 * Chunk, Chunk], workers.Select(static worker => worker.Evaluated));
        Assert.All(workers, static worker => Assert.Equal(-Batch, Assert.Single(worker.Report!.Evaluations).Value, 1e-4));
    }

    [Theory]
    [InlineData("async")]
    [InlineData("ssp:2")]
    public async Task Workers_that_take_several_chunks_at_once_stop_and_resume_exactly(string consistency)
    {
        const int ManyEpochs = 60;
        await RunAsync(Settings(consistency), static worker =>
        {
            worker.FitEpochs = ManyEpochs;
            worker.OnChunk = chunk =>
            {
                if (chunk == 200) worker.SaveAndStop();
            };
        });

        Worker[] resumed = await RunAsync(Settings(consistency), static worker => worker.FitEpochs = ManyEpochs);

        Assert.InRange(resumed[0].Seen[0].Step, 100, 220);
        Assert.Equal(Enumerable.Repeat(ManyEpochs, Samples), resumed[0].Counts);
    }

    [Fact]
    public async Task Early_stopping_ends_all_workers_with_the_best_epoch()
    {
        Worker[] workers = await RunAsync(Settings("async"), static worker => worker.Validates = true);

        Assert.All(workers, static worker => Assert.Equal((FitEnd.Patience, 3), (worker.Report!.End, worker.Report.Epochs)));
        Assert.All(workers, static worker => Assert.Equal(Enumerable.Repeat(1, Samples), worker.Counts));
    }

    [Theory]
    [InlineData("async", false, 1, 3)]
    [InlineData("async", true, 1, 2)]
    [InlineData("ssp:3", false, 1, 2)]
    [InlineData("async", false, 2, 2)]
    public async Task A_stop_beside_a_slow_worker_resumes_without_a_lost_or_repeated_sample(
        string consistency, bool hasEqualShares, int ranksPerWorker, int laterWorkers)
    {
        JobSettings settings = Settings(consistency) with { EqualShares = hasEqualShares };
        using var isAhead = new ManualResetEventSlim();
        Worker[] stopped = await RunAsync(settings, StopAhead, ranksPerWorker);
        Assert.All(stopped, static worker => Assert.NotNull(Assert.IsType<TrainingCanceledException>(worker.Error).SavedStep));

        Worker[] resumed = await RunAsync(settings with { Workers = laterWorkers }, static _ => { }, ranksPerWorker);

        Assert.Equal(Enumerable.Repeat(Epochs, Samples), resumed[0].Counts);
        Assert.InRange(resumed[0].Seen[0].Step, 2, Steps);
        Assert.Equal(Steps, resumed[0].Report!.Steps);

        void StopAhead(Worker worker)
        {
            worker.OnChunk = chunk =>
            {
                if (worker.Rank >= ranksPerWorker) Assert.True(isAhead.Wait(Limit));
                if (worker.Rank == 0 && chunk == 3) worker.SaveAndStop();
            };
            worker.OnStep = () =>
            {
                if (worker.Rank == 0 && worker.Chunks >= 3) isAhead.Set();
            };
        }
    }

    [Theory]
    [InlineData("async", false, 0, 25)]
    [InlineData("async", false, 1, 25)]
    [InlineData("async", true, 1, 12)]
    [InlineData("ssp:3", false, 0, 6)]
    [InlineData("bsp", false, 0, 4)]
    public async Task The_survivor_of_a_failure_saves_and_a_resume_trains_only_what_is_missing(
        string consistency, bool hasEqualShares, int lost, int lastChunk)
    {
        JobSettings settings = Settings(consistency) with { EqualShares = hasEqualShares, StepsEveryPush = true };
        // Every push is a step, or the servers would scale an incomplete batch up.
        double rate = consistency == "bsp" ? 1 : 0.5;
        using var isStuck = new ManualResetEventSlim();
        using var isAhead = new ManualResetEventSlim();
        Worker[] failed = await RunAsync(settings, worker =>
        {
            worker.Rate = _ => rate;
            worker.OnChunk = worker.Rank == lost ? Fail : chunk => Survive(worker, chunk);
        });
        Assert.NotNull(Assert.IsType<TrainingCanceledException>(failed[1 - lost].Error).SavedStep);

        Worker[] resumed = await RunAsync(settings, worker => worker.Rate = _ => rate);

        Assert.InRange(resumed[0].Seen[0].Step, 2, Steps);
        // The survivor cannot know whether a push that the failure has interrupted was applied.
        Assert.Equal(Epochs, resumed[0].Counts.Min());
        Assert.InRange(resumed[0].Counts.Sum() - (Epochs * Samples), 0, consistency == "bsp" ? 0 : Chunk);

        void Fail(int chunk)
        {
            if (chunk < 4) return;
            isStuck.Set();
            Assert.True(isAhead.Wait(Limit));
            throw new InvalidTimeZoneException();
        }

        void Survive(Worker worker, int chunk)
        {
            if (chunk == 4) Assert.True(isStuck.Wait(Limit));
            if (chunk < lastChunk) return;
            worker.SaveAndStop();
            isAhead.Set();
        }
    }

    [Fact]
    public void Trained_samples_equal_a_set_of_the_added_ranges()
    {
        var random = new Random(1);
        var trained = new TrainedRanges();
        HashSet<int> expected = [];
        for (int round = 0; round < 60; round++)
        {
            int start = random.Next(100);
            int count = random.Next(6);
            trained.Add(0, start, start + count);
            expected.UnionWith(Enumerable.Range(start, count));
            for (int at = 0; at < 105; at++)
            {
                Assert.Equal(expected.IsSupersetOf([at, at + 1]), trained.Covers(0, new SampleRange(at, 2, 2)));
            }
        }
    }

    private static JobSettings Settings(string consistency) => new()
    {
        Servers = 1,
        Workers = 2,
        Consistency = consistency,
        Optimizer = ServerOptimizerOptions.Parse("sgd"),
        TimeoutSeconds = Limit.TotalSeconds,
    };

    private async Task<Worker[]> RunAsync(JobSettings settings, Action<Worker> configure, int ranksPerWorker = 1)
    {
        await using TestServers servers = await TestServers.StartAsync(settings);
        return await RankThreads.Run(settings.Workers * ranksPerWorker, async world =>
        {
            await using Strategy strategy = ranksPerWorker == 1
                ? await ParameterServerStrategy.JoinAsync(servers.Options(world.Rank))
                : await HostAggregatedServers.JoinAsync(world, ranksPerWorker, servers.Options(0));
            var worker = new Worker(world.Rank);
            configure(worker);
            await worker.FitAsync(strategy, new CheckpointOptions(directory) { Resume = true, Warned = static _ => { } });
            return worker;
        });
    }

    private sealed class Worker(int rank)
    {
        public int Rank => rank;

        public int FitEpochs { get; set; } = Epochs;

        public long? MaxSteps { get; set; }

        public Func<long, double>? Rate { get; set; }

        /// <summary>Whether to validate, with the first epoch as the best one.</summary>
        public bool Validates { get; set; }

        /// <summary>Runs in the forward pass of each chunk, and gets its number on this worker, from 1.</summary>
        public Action<int>? OnChunk { get; set; }

        public Action? OnStep { get; set; }

        public Action SaveAndStop { get; private set; } = null!;

        public int Chunks => Rates.Count;

        public List<double> Rates { get; } = [];

        public List<StepInfo> Seen { get; } = [];

        public int Evaluated { get; private set; }

        /// <summary>How often each sample is trained, according to the final model.</summary>
        public int[] Counts { get; private set; } = [];

        public TrainingReport? Report { get; private set; }

        public Exception? Error { get; private set; }

        public async Task FitAsync(Strategy strategy, CheckpointOptions checkpoints)
        {
            using var data = new InMemoryDataset(eye(Samples), zeros(Samples, 1));
            using var model = nn.Linear(Samples, 1, hasBias: false);
            nn.init.zeros_(model.weight);
            model.register_forward_hook((_, _, output) =>
            {
                if (!model.training) Evaluated += (int)output.shape[0];
                return output;
            });
            using var optimizer = optim.SGD(model.parameters(), 1);
            using var cancellation = new CancellationTokenSource();
            var trainer = new Trainer(model, optimizer, Loss)
            {
                Strategy = strategy,
                BatchSize = Batch,
                MaxSteps = MaxSteps,
                LearningRate = Rate,
                Checkpoints = checkpoints,
                Validation = Validates ? new(data) { LargerIsBetter = true, Patience = 2, KeepBest = true } : null,
                StepCompleted = step =>
                {
                    Seen.Add(step);
                    OnStep?.Invoke();
                },
            };
            SaveAndStop = () =>
            {
                trainer.RequestCheckpoint();
                cancellation.Cancel();
            };
            try
            {
                Report = await trainer.FitAsync(data, FitEpochs, cancellation.Token);
            }
            catch (Exception error) when (error is TrainingCanceledException or InvalidTimeZoneException)
            {
                Error = error;
            }

            Counts = [.. model.weight.data<float>().Select(static weight => (int)Math.Round(weight))];

            Tensor Loss(Tensor output, Tensor labels)
            {
                if (is_grad_enabled())
                {
                    Rates.Add(optimizer.ParamGroups.First().LearningRate);
                    OnChunk?.Invoke(Chunks);
                }

                return -Batch * output.mean();
            }
        }
    }
}
