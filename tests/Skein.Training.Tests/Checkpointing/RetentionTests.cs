using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>The checkpoints that stay: by age, by count, and beside weights that are not finite.</summary>
public sealed class RetentionTests
{
    private const int PartBytes = 10_000;

    private readonly MemoryStorage storage = new();
    private readonly List<string> warnings = [];
    private readonly CheckpointFolder folder;

    public RetentionTests() => folder = new(storage);

    private CheckpointOptions Explicit => new(storage) { Warned = warnings.Add, IsSynchronous = true };

    private CheckpointOptions Default => Explicit with { Interval = TimeSpan.FromMinutes(10), IsAutomatic = true };

    [Fact]
    [Trait("Tier", "Full")]
    public void Throughout_a_week_going_back_before_any_moment_costs_at_most_twice_its_age()
    {
        for (int now = 1; now <= 1008; now++)
        {
            Add(Default, Describe(now));

            long[] ages = [.. folder.Steps().Select(step => now - step)];
            Assert.InRange(ages.Length, 1, 20);
            Assert.Equal(now - 1, ages[^1]);
            Assert.All(ages.Zip(ages[1..]).Skip(1), static pair => Assert.InRange(pair.Second, pair.First, 2 * pair.First));
        }
    }

    [Theory]
    [InlineData(20, 5)]
    [InlineData(5, 3)]
    public void A_small_disk_keeps_a_quarter_but_always_the_latest_two_and_the_start_of_the_decay(int room, int expected)
    {
        storage.Capacity = room * PartBytes;

        for (int step = 1; step <= 60; step++) Add(Default, Describe(step) with { PrecedesDecay = step == 17 });

        Assert.Equal(expected, folder.Steps().Count);
        Assert.Superset(new HashSet<long> { 60, 59, 17 }, folder.Steps().ToHashSet());
        Assert.Single(warnings);
    }

    [Fact]
    public void The_first_checkpoint_after_each_multiple_stays()
    {
        for (int step = 30; step <= 450; step += 30) Add(Explicit with { Keep = 1, KeepEvery = 100 }, Describe(step));

        Assert.Equal([450, 420, 300, 210, 120], folder.Steps());
    }

    [Fact]
    public void The_default_interval_displaces_no_checkpoint_that_was_requested()
    {
        CheckpointOptions options = Explicit with { Keep = 2, IsIntervalOptional = true };

        for (int step = 1; step <= 8; step++) Add(options, Describe(step) with { IsOptional = step > 3 });

        Assert.Equal([8, 7, 3, 2], folder.Steps());
    }

    [Fact]
    public void A_diverged_run_keeps_its_history_and_only_its_latest_state()
    {
        for (int step = 1; step <= 40; step++) Add(Default, Describe(step) with { IsNonFinite = step > 3 });

        Assert.Equal([40, 3, 2, 1], folder.Steps());
    }

    [Fact]
    public void A_new_run_replaces_the_checkpoints_of_an_earlier_one_only_with_finite_weights()
    {
        for (int step = 1; step <= 2; step++) Add(Default, Describe(step));
        new RunHistory(Default).StartOver();

        Add(Default, Describe(3) with { IsNonFinite = true });
        Assert.Equal([3, 2, 1], folder.Steps());

        Add(Default, Describe(4));
        Assert.Equal([4], folder.Steps());
    }

    [Fact]
    public void Returning_to_a_superseded_checkpoint_keeps_its_intact_history()
    {
        for (int step = 1; step <= 4; step++) Add(Default, Describe(step));
        folder.Supersede(2);
        new RunHistory(Default).StartOver();

        new RunHistory(Default).RollBackTo(4);
        Add(Default, Describe(5));

        Assert.Equal([5, 4, 3, 1], folder.Steps());
    }

    [Fact]
    public void Every_attempt_of_a_new_run_names_the_checkpoint_that_it_will_replace()
    {
        Add(Default, Describe(7));
        new RunHistory(Default).StartOver();
        warnings.Clear();

        new RunHistory(Default).StartOver();

        Assert.EndsWith("--resume-from memory/step-00000007", Assert.Single(warnings), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData(ScalarType.Float32, double.NaN)]
    [InlineData(ScalarType.Float32, double.NegativeInfinity)]
    [InlineData(ScalarType.Float64, double.NaN)]
    [InlineData(ScalarType.Float16, double.PositiveInfinity)]
    [InlineData(ScalarType.BFloat16, double.NaN)]
    public void A_custom_loop_loses_no_finite_checkpoint_to_a_bad_weight(ScalarType type, double bad)
    {
        using var scope = NewDisposeScope();
        using var model = nn.Linear(2, 3, dtype: type);
        // A mask, and a weight near the limit of float16.
        model.bias!.detach()[0].fill_(double.NegativeInfinity);
        model.weight.detach()[0, 0].fill_(-65000);
        using var strategy = new SingleProcess();
        using var optimizer = optim.SGD(strategy.OptimizedParameters(model), 0.1);
        SaveSteps(1, 2, 3);
        Assert.Empty(warnings);

        model.weight.detach()[2, 1].fill_(bad);
        strategy.Step(optimizer);
        SaveSteps(3, 4, 5, 6);

        Assert.Equal([6, 5, 3, 2], folder.Steps());
        Assert.Equal(3, folder.FindLatestIntact(warnings.Add)!.Step);
        Assert.Empty(Checkpoint.Open(storage, 3).Verify());

        void SaveSteps(params int[] steps)
        {
            using var checkpoints = new TrainingCheckpoints(Explicit with { Keep = 2 }, strategy);
            foreach (int step in steps) checkpoints.Save(model, optimizer, new() { TotalSteps = step });
        }
    }

    private static CheckpointIndex Describe(long step) => CheckpointIndex.Empty(new() { TotalSteps = step }, "single") with
    {
        Files = new Dictionary<string, long> { ["part"] = PartBytes },
        TrainedSeconds = 600 * step,
        IsAutomatic = true,
    };

    private void Add(CheckpointOptions options, CheckpointIndex index)
    {
        folder.WritePart(index.Step, "part", new MemoryStream(new byte[PartBytes]));
        folder.Commit(index);
        folder.RotateAndReport(index, options);
    }

    private sealed class MemoryStorage : CheckpointStorage
    {
        private readonly Dictionary<(string Folder, string File), byte[]> contents = [];

        public long? Capacity { get; set; }

        public override string Name => "memory";

        public override IReadOnlyList<string> Folders() => [.. contents.Keys.Select(static key => key.Folder).Except([""])];

        public override IReadOnlyDictionary<string, long> Files(string folder) =>
            contents.Keys.Where(key => key.Folder == folder).ToDictionary(static key => key.File, key => contents[key].LongLength);

        public override void Write(string folder, string file, Stream content)
        {
            var bytes = new byte[content.Length];
            content.ReadExactly(bytes);
            contents[(folder, file)] = bytes;
        }

        public override Stream OpenRead(string folder, string file, long offset, long length) =>
            new MemoryStream(contents[(folder, file)]) { Position = offset };

        public override void Delete(string folder, IReadOnlyCollection<string> files)
        {
            foreach (string file in files) contents.Remove((folder, file));
        }

        public override IDisposable TryLock() => Stream.Null;

        internal override long? MeasureFreeBytes() => Capacity - (Folders().Count * PartBytes);
    }
}
