using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Elastic;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Workers that die when the job is about to end: in its final evaluation, or as it is told to save and stop.</summary>
[Trait("Tier", "Full")]
public sealed class LateFailureTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-late-failure-").FullName;
    private readonly InMemoryDataset data = Models.Data();
    private HostDisk? storage;

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Theory]
    [InlineData("ddp", 0)]
    [InlineData("zero3", 1)]
    public async Task A_death_in_the_final_evaluation_leaves_the_report_whole(string kind, int victim)
    {
        TrainingReport expected = (await ReportsAsync(-1))[0];
        Assert.All(await ReportsAsync(victim), actual =>
        {
            Assert.Equal(expected.LossHistory, actual.LossHistory);
            Assert.Equal(expected.Evaluations.Select(static one => one.Value), actual.Evaluations.Select(static one => one.Value));
            Assert.Equal((12L, 3, expected.TrainLoss, 3), (actual.Steps, actual.Epochs, actual.TrainLoss, actual.Evaluations.Count));
            Assert.Equal(288, actual.Samples);
        });

        async Task<TrainingReport[]> ReportsAsync(int dying)
        {
            await using var job = new ThreadJob(2, new ElasticSize(2, 2));
            return await job.RunAsync(async options =>
            {
                await using ElasticTrainer<(Tensor, Tensor)> elastic = Elastic(kind, options, static _ => { });
                return await elastic.FitAsync(data, 3, _ =>
                    (options.Rank, options.Restarts) == (dying, 0) ? throw new ThreadJob.Death() : elastic.Trainer!.EvaluateAsync(data));
            });
        }
    }

    // The survivors are fewer than the minimum, and no replacement comes.
    [Theory]
    [InlineData("ddp", 2, 0)]
    [InlineData("ddp", 3, 2)]
    [InlineData("zero3", 3, 1)]
    [InlineData("pipeline", 2, 0)]
    public async Task Survivors_that_are_too_few_to_train_still_save(string kind, int workers, int victim)
    {
        await using var job = new ThreadJob(workers, new ElasticSize(workers, workers));
        using var stop = new CancellationTokenSource();
        var told = new TaskCompletionSource<Action>();
        var hasDied = new TaskCompletionSource();
        Task<long?[]> running = job.RunAsync(
            async options =>
            {
                await using ElasticTrainer<(Tensor, Tensor)> elastic = Elastic(kind, options, step =>
                {
                    if (options.Rank == victim && step.Step == 6) throw new ThreadJob.Death();
                });
                bool isTold = options.Rank == (victim + 1) % workers;
                if (isTold) told.SetResult(elastic.RequestCheckpoint);
                try
                {
                    await elastic.FitAsync(data, 3, null, isTold ? stop.Token : default);
                    return null;
                }
                catch (TrainingCanceledException error)
                {
                    return error.SavedStep;
                }
                finally
                {
                    hasDied.TrySetResult();
                }
            },
            restarts: false);
        await Task.WhenAny(hasDied.Task, running);
        (await told.Task)();
        await stop.CancelAsync();
        long?[] saved = await running;
        Assert.Equal(workers - 1, saved.Length);
        await AssertResumesAsync(Assert.Single(saved.Distinct()));
    }

    [Fact]
    public async Task A_survivor_saves_alone_if_the_joint_save_fails()
    {
        var clock = new LeapingClock();
        var disk = new HostDisk(directory);
        disk.Writing = file =>
        {
            if (!file.StartsWith("part-", StringComparison.Ordinal)) return;
            disk.Writing = null;
            throw new PeerLostException("a peer was lost between two files");
        };
        storage = disk;
        await using var job = new ThreadJob(2, new ElasticSize(2, 2));

        await job.RunAsync(
            async options =>
            {
                await using ElasticTrainer<(Tensor, Tensor)> elastic = Elastic("zero3", options with { Clock = clock }, step =>
                {
                    if (options.Rank == 0 || step.Step < 6) return;
                    clock.StartLeaping();
                    throw new ThreadJob.Death();
                });
                if (options.Rank == 1) await elastic.FitAsync(data, 3);
                return await Assert.ThrowsAsync<RendezvousException>(() => elastic.FitAsync(data, 3));
            },
            restarts: false);

        Assert.Null(disk.Writing);
        Assert.Empty(Checkpoint.Open(disk).Verify());
    }

    [Fact]
    public async Task The_survivor_of_a_job_of_fixed_size_saves_its_replica()
    {
        await using var job = new ThreadJob(2, null);
        long?[] saved = await job.RunAsync(
            async options =>
            {
                await using ProcessGroup group = await ProcessGroup.InitializeAsync(options);
                using var strategy = new DataParallel(group);
                using var stop = new CancellationTokenSource();
                Trainer? trainer = null;
                trainer = Create(strategy, resume: false, step =>
                {
                    if (step.Step < 6) return;
                    if (group.Rank == 1) throw new ThreadJob.Death();
                    trainer!.RequestCheckpoint();
                    stop.Cancel();
                });
                if (group.Rank == 1) await trainer.FitAsync(data, 3);
                return (await Assert.ThrowsAsync<TrainingCanceledException>(() => trainer.FitAsync(data, 3, stop.Token))).SavedStep;
            },
            restarts: false);
        await AssertResumesAsync(Assert.Single(saved));
    }

    [Fact]
    public void An_incomplete_state_is_not_written()
    {
        using DisposeScope scope = NewDisposeScope();
        StateTensor position = new("position", "", zeros(5, int64), Placement.Whole(5));
        StateTensor half = new("model", "a", ones(2), new Placement(TensorSlice.Whole([4]).Along(0, 0, 2)));
        StateTensor whole = new("model", "a", ones(4), Placement.Whole(4));
        var warnings = new List<string>();
        var options = new CheckpointOptions(directory) { Warned = warnings.Add };
        using var checkpoints = new TrainingCheckpoints(options, new SingleProcess());
        Assert.Null(new EmergencyCheckpoint(options, checkpoints.CreateIndex, ["a"]).Write(new TrainingState([[position, half]])));
        Assert.Null(new EmergencyCheckpoint(options, checkpoints.CreateIndex, ["a", "b"]).Write(new TrainingState([[position, whole]])));
        Assert.Equal(["model.a", "model.b"], warnings.Select(static warning => warning.Split('\'')[1]));
        Assert.Empty(Checkpoint.Steps(options.Storage));
    }

    private async Task AssertResumesAsync(long? saved)
    {
        // A mirror may be up to two steps behind.
        Assert.InRange(saved ?? -1, 4, 6);
        Assert.Empty(Checkpoint.Open(new FolderStorage(directory)).Verify());
        Trainer resumed = Create(new SingleProcess(), resume: true, static _ => { });
        IReadOnlyList<float> losses = (await resumed.FitAsync(data, 3)).LossHistory;
        Assert.Equal(saved, resumed.ResumedFromStep);
        Directory.Delete(Path.Combine(directory, $"step-{saved:D8}"), recursive: true);
        Models.AssertClose((await Create(new SingleProcess(), resume: false, static _ => { }).FitAsync(data, 3)).LossHistory, losses, 1e-4);
    }

    private ElasticTrainer<(Tensor, Tensor)> Elastic(string kind, ProcessGroupOptions options, Action<StepInfo> completed) =>
        new(group => Create(Strategies.Create(kind, group), resume: false, completed), options)
        {
            Redundancy = kind == "ddp" ? null : new Redundancy(1) { EverySteps = 1 },
        };

    private Trainer Create(Strategy strategy, bool resume, Action<StepInfo> completed) =>
        new(Models.Mlp(), static parameters => optim.SGD(parameters, 0.05, momentum: 0.9), Models.CrossEntropy)
        {
            Strategy = strategy,
            BatchSize = 24,
            Validation = new(data),
            Checkpoints = new((CheckpointStorage?)storage ?? new FolderStorage(directory))
            {
                Resume = resume,
                Resumed = static _ => { },
                Warned = static _ => { },
            },
            StepCompleted = completed,
        };

    /// <summary>Once started, it gains an hour at every reading, so that the wait for a replacement ends without a short timeout.</summary>
    private sealed class LeapingClock : TimeProvider
    {
        private long leap;
        private long gained;

        public void StartLeaping() => Volatile.Write(ref leap, 3600 * TimestampFrequency);

        public override long GetTimestamp() => base.GetTimestamp() + Interlocked.Add(ref gained, Volatile.Read(ref leap));
    }
}
