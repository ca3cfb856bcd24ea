using Skein.Core;
using Skein.TestKit;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Tests.Faults;

/// <summary>Jobs with the default checkpoint options, whose steps take half an hour on an injected clock.</summary>
[Trait("Tier", "Full")]
public sealed class LongRunTests : IDisposable
{
    private const int Day = 48, Week = 7 * Day;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-week-").FullName;
    private readonly CountedProblem problem = CountedProblem.Shared;
    private readonly MovedClock clock = new();
    private readonly FailingStorage storage;
    private readonly JobSpec job;

    public LongRunTests()
    {
        storage = new(Path.Combine(Run, "checkpoints"));
        job = new() { Workload = problem.Name, RunDirectory = Run, Epochs = 24 };
    }

    public static TheoryData<string> Strategies =>
    [
        "sharded --zero 3", "local-sgd --local-steps 4", "gossip --gossip push", "parameter-server --servers 2 --consistency bsp",
        "parameter-server --servers 2 --consistency ssp:2", "ddp --elastic 1:2",
    ];

    private string Run => Path.Combine(folder, "run");

    private TrainSummary Summary => TrainSummary.Read(Run)!;

    private IReadOnlyList<long> Kept => Checkpoint.CompletedSteps(storage);

    public void Dispose()
    {
        problem.LossFactor = 1;
        problem.TakePasses();
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_week_of_accidents_ends_with_the_model_of_an_undisturbed_run()
    {
        var random = new Random(112);
        // Like Kubernetes, every attempt passes --resume.
        JobSpec submitted = job with { MaxSteps = Week, Resume = true };
        await PreemptAsync(submitted, DuringDay(0));
        await PreemptAsync(submitted, DuringDay(1));

        long fullDisk = DuringDay(2);
        long outage = DuringDay(3);
        long bad = DuringDay(5);
        Exception?[] ends = await AttemptAsync(submitted, (_, step) =>
        {
            storage.IsFull = step >= fullDisk && step < fullDisk + 8;
            storage.IsDown = step >= outage && step < outage + 8;
            if (step == bad - 1) problem.LossFactor = float.NaN;
        });
        problem.LossFactor = 1;

        Assert.InRange(storage.Failures, 6, int.MaxValue);
        Assert.Equal(Kept, Checkpoint.Steps(storage));
        Assert.InRange(Kept[0], bad - 2, bad - 1);
        MessageAssert.Names($"step {bad}…{Locate(Kept[0])}", Assert.IsType<DivergenceException>(ends[0]).Message);

        // The owner suspects the whole last day, and loses at most two.
        long back = Kept.First(step => step <= bad - Day);
        Assert.InRange(bad - back, Day, 2 * Day);
        string skipped = $"{bad - 3}:{bad}";
        JobSpec rollback = submitted with { ResumeFrom = Locate(back), SkipSteps = skipped };
        Assert.Equal(back + 1, await PreemptAsync(rollback, back + 10));
        Assert.InRange(await PreemptAsync(rollback, back + 20), back + 11, back + 13);
        await FinishAsync(submitted);
        Assert.Equal(Week, Kept[0]);
        Assert.InRange(Kept.Count, 7, 16);
        Assert.Equal(back, Assert.Single(new RollbackLog(storage).Read()).Step);

        await FinishAsync(submitted with { MaxSteps = Week + Day });
        TrainSummary disturbed = Summary;
        Assert.Equal((Week, Week + Day), (disturbed.ResumedFromStep, disturbed.Steps));
        await FinishAsync(job with { SkipSteps = skipped, CheckpointInterval = "off" });
        Assert.Null(Summary.ResumedFromStep);
        Assert.Equal(Summary.ParameterChecksum, disturbed.ParameterChecksum);

        long DuringDay(int day) => (day * Day) + random.Next(5, Day - 10);
    }

    [Theory]
    [MemberData(nameof(Strategies))]
    public async Task A_strategy_saves_by_time_skips_steps_and_can_be_extended(string strategy)
    {
        JobSpec spec = new StrategyVariant(strategy).Configure(job) with { Epochs = 3 };
        problem.TakePasses();

        await FinishAsync(spec with { SkipSteps = "1:2,15:18" });

        Assert.Equal((Day - 6) * CountedProblem.BatchSize, problem.TakePasses().Sum());
        Assert.Equal(Day, Kept[0]);
        await FinishAsync(spec with { Epochs = 4, Resume = true });
        Assert.Equal(Day, Summary.ResumedFromStep);
    }

    [Theory]
    [InlineData(false, null)]
    [InlineData(true, null)]
    [InlineData(false, 2)]
    public async Task A_repeated_command_replaces_the_checkpoints_that_nobody_asked_for(bool resumes, int? keep)
    {
        JobSpec spec = job with { MaxSteps = 8, Resume = resumes, Keep = keep };
        await FinishAsync(spec);

        await FinishAsync(spec with { MaxSteps = 4, LearningRate = 0.02 });

        Assert.Null(Summary.ResumedFromStep);
        Assert.Equal([4, 2], Kept);
    }

    [Fact]
    public async Task An_extension_from_before_the_decay_equals_a_run_that_was_planned_as_long()
    {
        JobSpec longer = job with { Epochs = 4, Resolved = "lr-decay=trapezoid" };
        await FinishAsync(longer with { CheckpointInterval = "off" });
        string expected = Summary.ParameterChecksum;
        await FinishAsync(longer with { Epochs = 3 });

        // The rate is constant for 30% of the 48 steps.
        await FinishAsync(longer with { ResumeFrom = Locate(14) });

        Assert.Equal((14, expected), (Summary.ResumedFromStep, Summary.ParameterChecksum));
    }

    [Fact]
    public async Task A_storage_that_cannot_be_locked_does_not_end_a_job_that_never_asked_to_save()
    {
        using IDisposable? other = storage.TryLock();

        await FinishAsync(job with { MaxSteps = 4 });

        Assert.Empty(Checkpoint.Steps(storage));
    }

    private string Locate(long step) => $"{storage.Name}/{CheckpointFolder.NameOf(step)}";

    private async Task FinishAsync(JobSpec spec) => Assert.All(await AttemptAsync(spec, static (_, _) => { }), Assert.Null);

    /// <summary>Runs a job until SIGTERM arrives after a step, and returns the first step that it has trained.</summary>
    private async Task<long> PreemptAsync(JobSpec spec, long last)
    {
        long? first = null;
        Exception?[] ends = await AttemptAsync(spec, (cluster, step) =>
        {
            first ??= step;
            if (step == last) cluster.Terminate();
        });
        Assert.All(ends, static end => Assert.IsType<OperationCanceledException>(end, exactMatch: false));
        // The wait for new machines does not count as training time.
        clock.Advance(TimeSpan.FromHours(5));
        return first!.Value;
    }

    private async Task<Exception?[]> AttemptAsync(JobSpec spec, Action<ThreadCluster, long> stepped)
    {
        await using var cluster = new ThreadCluster(spec, workers: 2)
        {
            ChangeCheckpoints = settings => settings with { Clock = clock, Storage = storage },
        };
        cluster.Stepped = (_, step) =>
        {
            clock.Advance(TimeSpan.FromDays(1) / Day);
            stepped(cluster, step);
        };
        return await cluster.RunAsync();
    }

    private sealed class MovedClock : TimeProvider
    {
        private long ticks;

        public void Advance(TimeSpan time) => Interlocked.Add(ref ticks, time.Ticks);

        public override DateTimeOffset GetUtcNow() => DateTimeOffset.UnixEpoch.AddTicks(Interlocked.Read(ref ticks));
    }

    private sealed class FailingStorage(string path) : CheckpointStorage
    {
        private readonly FolderStorage real = new(path);
        private int failures;

        /// <summary>Whether there is room only for the first rank's file.</summary>
        public bool IsFull { get; set; }

        public bool IsDown { get; set; }

        public int Failures => failures;

        public override string Name => real.Name;

        private FolderStorage Reached => IsDown ? throw Fail("Stale file handle") : real;

        public override IReadOnlyList<string> Folders() => Reached.Folders();

        public override IReadOnlyDictionary<string, long> Files(string folder) => Reached.Files(folder);

        public override void Write(string folder, string file, Stream content)
        {
            if (IsFull && !file.StartsWith("part-0", StringComparison.Ordinal)) throw Fail("No space left on device");
            Reached.Write(folder, file, content);
        }

        public override Stream OpenRead(string folder, string file, long offset, long length) =>
            Reached.OpenRead(folder, file, offset, length);

        public override void Delete(string folder, IReadOnlyCollection<string> files) => Reached.Delete(folder, files);

        public override IDisposable? TryLock() => Reached.TryLock();

        private IOException Fail(string message)
        {
            Interlocked.Increment(ref failures);
            return new(message);
        }
    }
}
