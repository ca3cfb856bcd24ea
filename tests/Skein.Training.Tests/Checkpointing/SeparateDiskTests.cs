using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Checkpointing.Transfer;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Hosts that have different disks under the same path, and checkpoints by time.</summary>
public sealed class SeparateDiskTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-disks-").FullName;
    private readonly InMemoryDataset data = Models.Data();
    private readonly List<string> warnings = [];

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Theory]
    [InlineData("a", "b", "c")]
    [InlineData("new", "b", "a")]
    [Trait("Tier", "Full")]
    public void A_replicated_model_resumes_from_whichever_host_has_the_checkpoint(params string[] disks)
    {
        (string whole, _) = Train(["whole", "whole", "whole"], steps: 8, Replicate);
        Assert.Empty(warnings);

        Train(["a", "b", "c"], steps: 4, Replicate);
        Assert.Contains("do not share", Assert.Single(warnings), StringComparison.Ordinal);
        Assert.Empty(Directory.GetFileSystemEntries(Path.Combine(directory, "b")));
        Assert.Equal((whole, 4), Train(disks, steps: 8, Replicate));
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(3)]
    [InlineData(12)]
    public void Local_state_resumes_exactly_when_the_hosts_change_places(int hosts)
    {
        string[] disks = [.. Enumerable.Range(0, hosts).Select(static host => $"host{host}")];
        (string whole, _) = Train([.. disks.Select(static _ => "whole")], steps: 8, TrainLocally);
        Train(disks, steps: 4, TrainLocally);

        Assert.Equal((whole, 4), Train([.. disks[1..], disks[0]], steps: 8, TrainLocally));
        Assert.All(warnings, static warning => Assert.Contains("do not share", warning, StringComparison.Ordinal));
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(3)]
    [InlineData(12)]
    public void Fewer_hosts_resume_from_the_same_mean_as_with_a_shared_disk(int hosts)
    {
        string[] disks = [.. Enumerable.Range(0, hosts).Select(static host => $"host{host}")];
        Train([.. disks.Select(static _ => "shared")], steps: 4, TrainLocally);
        Train(disks, steps: 4, TrainLocally);

        Assert.Equal(Train(["shared", "shared"], steps: 8, TrainLocally), Train(["new", disks[0]], steps: 8, TrainLocally));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Many_hosts_resume_from_the_mean_without_one_disk_and_rotate_their_copies()
    {
        string[] disks = [.. Enumerable.Range(0, 12).Select(static host => $"host{host}")];
        Train(disks, steps: 4, TrainLocally);
        Directory.Delete(Path.Combine(directory, disks[0], CheckpointFolder.NameOf(2)), recursive: true);

        Assert.Equal(4, Train([.. disks[..^1], "new"], steps: 6, TrainLocally).ResumedFrom);

        Assert.Matches("no host has .*rank-state-00000004-.*-11; all ranks continue from the mean", warnings[^1]);
        IEnumerable<string> folders = new FolderStorage(Path.Combine(directory, disks[1])).Folders();
        Assert.Equal(["00000004", "00000006"], folders.Select(static folder => folder.Split('-')[2]).Order());
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Verifying_finds_damage_in_the_hosts_own_copy()
    {
        Train([.. Enumerable.Range(0, 12).Select(static host => $"host{host}")], steps: 2, TrainLocally);
        string disk = Path.Combine(directory, "host0");
        var checkpoint = Checkpoint.Open(new FolderStorage(disk));
        Assert.Empty(checkpoint.Verify());

        FlipLastBit(Directory.GetFiles(Directory.GetDirectories(disk, "rank-state-*").Single(), "part-*").Single());

        Assert.Contains("rank-state-00000002", Assert.Single(checkpoint.Verify()), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData(false, 1)]
    [InlineData(true, 2)]
    public void Old_copies_stay_if_a_host_cannot_list_its_checkpoints(bool fails, int kept) => Ranks.Run(2, TransportKind.Tcp, group =>
    {
        var disk = new HostDisk(Path.Combine(directory, $"host{group.Rank}"));
        if (fails && group.Rank == 1) disk.Listing = static () => throw new IOException("the disk is busy");
        var copies = new HostCopies(group, disk, Assert.Fail);
        var placement = new Placement(TensorSlice.Whole([4]), StateRule.Averaged, group.Rank, 2);
        StateTensor local = new("model", "w", ones(4), placement) { FollowsParameter = true };

        for (int step = 1; step <= 2; step++)
        {
            copies.SplitOffRankState([local], CheckpointIndex.Empty(new() { TotalSteps = step }, "local-sgd"))!.WriteLocal();
        }

        if (group.Rank == 0) Assert.Equal(kept, disk.Folders().Count);
    });

    [Fact]
    public void A_resume_frees_the_state_that_it_has_received()
    {
        Train(["a", "b", "c"], steps: 2, TrainLocally);
        var received = new ReceivedState();

        Train(["a", "b"], steps: 4, TrainLocally, received);

        Assert.NotEmpty(received.Parts);
        Assert.All(received.Parts, static part => Assert.True(part.Value.IsInvalid));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void A_damaged_copy_sends_all_hosts_back_to_the_checkpoint_before()
    {
        (string whole, _) = Train(["a", "b", "c"], steps: 4, TrainLocally);
        FlipLastBit(Directory.GetFiles(Path.Combine(directory, "a", CheckpointFolder.NameOf(4)), "part-2-*").Single());

        Assert.Equal((whole, 2), Train(["a", "b", "c"], steps: 4, TrainLocally));
        Assert.Contains("falling back", warnings[^1], StringComparison.Ordinal);
    }

    [Fact]
    public void A_divided_model_is_refused_before_training()
    {
        var errors = Assert.Throws<AggregateException>(() => Train(["a", "b"], steps: 4, static group => new ShardedDataParallel(group)));

        Assert.Equal(2, errors.InnerExceptions.OfType<UnsharedStorageException>().Count());
        Assert.Empty(Directory.GetFiles(directory, "*", SearchOption.AllDirectories));
    }

    [Fact]
    public async Task The_interval_counts_from_the_last_checkpoint_and_continues_in_the_next_fit()
    {
        var clock = new MinuteClock();
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.01), Models.CrossEntropy)
        {
            BatchSize = 24,
            StepCompleted = _ => clock.Minutes++,
            Checkpoints = new(directory) { Interval = TimeSpan.FromMinutes(3), Clock = clock },
        };

        await trainer.FitAsync(data, epochs: 1);
        await trainer.FitAsync(data, epochs: 2);

        // A step carries the requests that were made before it.
        Assert.Equal([12, 8, 4], Checkpoint.CompletedSteps(new FolderStorage(directory)));
        Assert.Throws<ArgumentOutOfRangeException>(() => new CheckpointOptions(directory) { Interval = TimeSpan.Zero });
    }

    [Fact]
    public async Task The_default_interval_rotates_only_its_own_checkpoints()
    {
        var clock = new MinuteClock();
        var folder = new CheckpointFolder(new FolderStorage(directory));
        await FitAsync(new(directory) { EverySteps = 1 }, steps: 2);

        await FitAsync(new(directory) { Resume = true, Interval = TimeSpan.FromMinutes(1), IsAutomatic = true }, steps: 10);

        Assert.Equal([10, 8, 6, 4, 2, 1], folder.CompletedSteps());
        Assert.False(folder.AreAllAutomatic());
        folder.Delete(1);
        folder.Delete(2);
        Assert.True(folder.AreAllAutomatic());

        async Task FitAsync(CheckpointOptions options, int steps)
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.01), Models.CrossEntropy)
            {
                BatchSize = 24,
                MaxSteps = steps,
                StepCompleted = _ => clock.Minutes++,
                Checkpoints = options with { Clock = clock, Resumed = static _ => { } },
            };
            await trainer.FitAsync(data, epochs: 3);
        }
    }

    [Fact]
    public async Task A_job_that_waits_for_workers_saves_by_time()
    {
        var joining = new TaskCompletionSource<ProcessGroup>();
        var options = new CheckpointOptions(directory) { Interval = TimeSpan.FromMilliseconds(1), Warned = _ => joining.SetResult(null!) };
        var emergency = new EmergencyCheckpoint(options, static position => CheckpointIndex.Empty(position, "ddp"), []);
        var resting = new IdleState();
        resting.Hold(emergency, new() { TotalSteps = 7 }, static () => new([[StateTensor.OfNumbers("counts", [1, 2])]]));

        await resting.SaveWhileWaitingAsync(joining.Task).WaitAsync(TimeSpan.FromMinutes(1), TestContext.Current.CancellationToken);

        Assert.Equal([7], Checkpoint.CompletedSteps(options.Storage));
    }

    private static void FlipLastBit(string file)
    {
        byte[] content = File.ReadAllBytes(file);
        content[^1] ^= 1;
        File.WriteAllBytes(file, content);
    }

    private static LocalSgd TrainLocally(ProcessGroup group) => new(group, LocalSgdOptions.DiLoCo(2));

    private static DataParallel Replicate(ProcessGroup group) => new(group);

    private (string Checksum, long? ResumedFrom) Train(
        string[] disks, int steps, Func<ProcessGroup, Strategy> create, params ITrainerCallback[] callbacks)
    {
        (string, long?) result = default;
        Ranks.Run(disks.Length, TransportKind.Tcp, Fit, PlaceOnOwnHost);
        return result;

        static ProcessGroupOptions PlaceOnOwnHost(ProcessGroupOptions options) =>
            options with { LocalRank = 0, LocalWorldSize = 1, HostId = $"host{options.Rank}" };

        void Fit(ProcessGroup group)
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using Strategy strategy = create(group);
            var trainer = new Trainer(model, static parameters => optim.AdamW(parameters, 0.01), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 24,
                MaxSteps = steps,
                Callbacks = [.. callbacks],
                Checkpoints = new(new HostDisk(Path.Combine(directory, disks[group.Rank])))
                {
                    EverySteps = 2,
                    Resume = true,
                    Resumed = static _ => { },
                    Warned = warnings.Add,
                },
            };
            trainer.FitAsync(data, epochs: 2).GetAwaiter().GetResult();
            string checksum = ParameterChecksum.Agree(strategy, model);
            if (group.Rank == 0) result = (checksum, trainer.ResumedFromStep);
        }
    }

    private sealed class ReceivedState : ITrainerCallback
    {
        public StateTensor[] Parts { get; private set; } = [];

        public void OnFitStart(FitContext fit)
        {
            if (!fit.Strategy.IsMain) Parts = [.. fit.ExtraState.Restored!.Value.State.InMemory];
        }
    }

    private sealed class MinuteClock : TimeProvider
    {
        public int Minutes { get; set; }

        public override DateTimeOffset GetUtcNow() => DateTimeOffset.UnixEpoch.AddMinutes(Minutes);
    }
}
