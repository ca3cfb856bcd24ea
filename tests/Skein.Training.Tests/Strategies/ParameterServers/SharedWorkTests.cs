using Skein.ParameterServer;
using Skein.ParameterServer.Optimizers;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Strategies.ParameterServers;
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

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task Early_stopping_ends_all_workers_with_the_best_epoch(bool isElastic)
    {
        Worker[] workers = await RunAsync(Settings("async") with { Elastic = isElastic }, static worker => worker.Validates = true);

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

    [Theory]
    [InlineData("fails before its push", 1)]
    [InlineData("fails before its push", (2 * Steps) - 1)]
    [InlineData("fails after its push", 20)]
    [InlineData("is preempted", 3)]
    public async Task An_elastic_job_trains_each_sample_once_without_a_worker_that(string fault, int chunkOfSurvivor)
    {
        using var isAhead = new ManualResetEventSlim();
        using var hasStruck = new ManualResetEventSlim();
        Worker[] workers = await RunAsync(Settings("async") with { Elastic = true }, worker =>
        {
            worker.OnChunk = worker.Rank == 0 ? Survive : _ => Strike(worker);
            if (worker.Rank == 1) worker.OnStep = EndStep;
        });

        Assert.Equal(Enumerable.Repeat(Epochs, Samples), workers[0].Counts);
        Assert.Equal(Steps, workers[0].Report!.Steps);
        Assert.NotNull(workers[1].Error);

        void Survive(int chunk)
        {
            if (chunk != chunkOfSurvivor) return;
            isAhead.Set();
            Assert.True(hasStruck.Wait(Limit));
        }

        void Strike(Worker worker)
        {
            Assert.True(isAhead.Wait(Limit));
            if (fault == "is preempted") worker.SaveAndStop();
            if (fault != "fails before its push") return;
            hasStruck.Set();
            throw new InvalidTimeZoneException();
        }

        void EndStep()
        {
            hasStruck.Set();
            if (fault == "fails after its push") throw new InvalidTimeZoneException();
        }
    }

    [Fact]
    public async Task A_worker_that_joins_after_the_best_epoch_trains_and_ends_with_that_model()
    {
        await using TestServers servers = await TestServers.StartAsync(Settings("async") with { Workers = 1, Elastic = true });
        var hasValidated = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        Worker[] workers = [.. Enumerable.Range(0, 2).Select(static rank => new Worker(rank) { Validates = true, IsEndless = true })];
        workers[0].OnChunk = chunk =>
        {
            if (chunk > Samples / Batch) hasValidated.TrySetResult();
        };
        workers[1].OnChunk = chunk => workers[1].WantsToStop = chunk > Samples / Batch;

        Task first = FitAsync(workers[0], servers.Options(0));
        await hasValidated.Task.WaitAsync(Limit);
        await Task.WhenAll(first, FitAsync(workers[1], servers.Options(0) with { Rank = null })).WaitAsync(Limit);

        Assert.All(workers, static worker => Assert.Equal(Enumerable.Repeat(1, Samples), worker.Counts));
        Assert.All(workers, worker => Assert.Equal(workers[0].Chunks + workers[1].Chunks, worker.Report!.Steps));
        EvaluationInfo last = workers[1].Report!.Evaluations[^1];
        Assert.Equal(last.Epoch + 1, -last.Value / Batch, 0.01);
    }

    [Fact]
    public async Task Across_hosts_a_worker_trains_before_a_slower_one_has_started()
    {
        await using TestServers servers = await TestServers.StartAsync(Settings("async"));
        var hasTrained = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        Worker[] workers = [new(0), new(1)];
        workers[0].OnChunk = chunk =>
        {
            if (chunk == Steps) hasTrained.SetResult();
        };

        Task first = FitAsync(workers[0], servers.Options(0) with { SpansHosts = true });
        await hasTrained.Task.WaitAsync(Limit);
        await Task.WhenAll(first, FitAsync(workers[1], servers.Options(1)));

        Assert.All(workers, static worker => Assert.Equal(Enumerable.Repeat(Epochs, Samples), worker.Counts));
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

    private async Task FitAsync(Worker worker, ParameterServerOptions options)
    {
        await using ParameterServerStrategy strategy = await ParameterServerStrategy.JoinAsync(options);
        await worker.FitAsync(strategy, new CheckpointOptions(directory) { Resume = true });
    }

    private sealed class Worker(int rank) : ITrainerCallback
    {
        public int Rank => rank;

        public int FitEpochs { get; set; } = Epochs;

        /// <summary>Whether only <see cref="WantsToStop"/> ends the fit.</summary>
        public bool IsEndless { get; init; }

        public bool WantsToStop { get; set; }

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

        public void OnStepBoundary(FitContext fit)
        {
            if (WantsToStop) fit.RequestStop();
        }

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
                Callbacks = [this],
                Validation = Validates ? new(data) { LargerIsBetter = true, Patience = IsEndless ? null : 2, KeepBest = true } : null,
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
                Report = await trainer.FitAsync(data, IsEndless ? int.MaxValue : FitEpochs, cancellation.Token);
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
