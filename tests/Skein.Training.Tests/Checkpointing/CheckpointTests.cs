using System.Text;
using System.Text.Json.Nodes;
using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>
/// Checkpoints on a disk: what goes on from them, what is kept, and what is wrong with files that are not as they were written.
/// </summary>
public sealed class CheckpointTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-checkpoints-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    // In the midst of an epoch of four steps, and at its end.
    [Theory]
    [InlineData(5L)]
    [InlineData(4L)]
    [Trait("Tier", "Full")]
    public async Task A_program_that_is_started_again_goes_on_where_it_was_and_reports_the_whole(long every)
    {
        var options = new CheckpointOptions(directory) { EverySteps = every };
        (float[] expected, TrainingReport whole) = await Train(options, maxSteps: null);
        Assert.Equal([every, 2 * every, 12L], Steps());
        // As if the last two had never been written.
        foreach (long step in (long[])[2 * every, 12]) Directory.Delete(Folder(step), recursive: true);
        (float[] actual, TrainingReport resumed) = await Train(options with { Resume = true }, maxSteps: null);
        Assert.Equal(expected, actual);
        Assert.Equal(whole.LossHistory, resumed.LossHistory);
        Assert.Equal((whole.Steps, whole.Epochs, whole.TrainLoss), (resumed.Steps, resumed.Epochs, resumed.TrainLoss));

        // What has ended has nothing left to do.
        (actual, resumed) = await Train(options with { Resume = true }, maxSteps: null);
        Assert.Equal(expected, actual);
        Assert.Equal((whole.Steps, 0L), (resumed.Steps, resumed.Samples));
    }

    [Fact]
    public async Task The_latest_are_kept_and_those_that_are_to_stay()
    {
        await Train(new CheckpointOptions(directory) { EverySteps = 1, Keep = 2, KeepEvery = 5, IsSynchronous = true }, maxSteps: null);
        Assert.Equal([5L, 10, 11, 12], Steps());
        Assert.Equal("step-00000012\n", File.ReadAllText(Path.Combine(directory, "latest")));
    }

    [Fact]
    public async Task One_that_two_jobs_have_crashed_after_is_passed_over()
    {
        await Train(new CheckpointOptions(directory) { EverySteps = 4 }, maxSteps: 8);
        var warnings = new List<string>();
        long?[] begun = new long?[3];
        for (int attempt = 0; attempt < 3; attempt++)
        {
            var options = new CheckpointOptions(directory) { Resume = true, Warned = warnings.Add };
            using nn.Module<Tensor, Tensor> model = Small();
            using InMemoryDataset data = Models.Data();
            var trainer = new Trainer(model, static parameters => optim.AdamW(parameters, 0.01), Models.CrossEntropy)
            {
                BatchSize = 24,
                Checkpoints = options,
                StepCompleted = static _ => throw new InvalidOperationException("a crash"),
            };
            await Assert.ThrowsAsync<InvalidOperationException>(() => trainer.FitAsync(data, epochs: 3));
            begun[attempt] = trainer.ResumedFromStep;
        }

        Assert.Equal([8L, 8, 4], begun);
        Assert.Contains(
            "step-00000008 is skipped: the last 2 jobs that resumed from it crashed", Assert.Single(warnings),
            StringComparison.Ordinal);
    }

    [Fact]
    public async Task A_checkpoint_that_is_asked_for_is_written_and_a_cancelled_fit_ends_with_it()
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using InMemoryDataset data = Models.Data();
        using var cancellation = new CancellationTokenSource();
        Trainer? trainer = null;
        trainer = new Trainer(model, static parameters => optim.AdamW(parameters, 0.01), Models.CrossEntropy)
        {
            BatchSize = 24,
            Checkpoints = new CheckpointOptions(directory),
            StepCompleted = step =>
            {
                if (step.Step is 3 or 7) trainer!.RequestCheckpoint();
                if (step.Step == 7) cancellation.Cancel();
            },
        };
        var end = await Assert.ThrowsAsync<TrainingCanceledException>(() => trainer.FitAsync(data, epochs: 3, cancellation.Token));
        Assert.Equal(8, end.SavedStep);
        Assert.Equal([4L, 8], Steps());
    }

    [Fact]
    public void Wherever_saving_is_cut_off_the_latest_complete_one_is_there_with_every_value()
    {
        using nn.Module<Tensor, Tensor> model = Small();
        using var optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.9);
        using var strategy = new SingleProcess();
        strategy.Attach(model);
        var found = new List<long>();
        for (int operations = 0; found.Count == 0 || found[^1] < 3; operations++)
        {
            string place = Path.Combine(directory, $"{operations}");
            Save(new FolderStorage(place), 1, 2);
            // The same step once more, with other files, and one that takes the place of all.
            Save(new CutStorage(new FolderStorage(place), operations), 2, 3);
            var folder = new CheckpointFolder(new FolderStorage(place));
            CheckpointIndex latest = folder.FindLatestIntact(static warning => Assert.Fail(warning))!;
            found.Add(latest.Step);
            var reader = new CheckpointReader(new FolderStorage(place), latest);
            foreach (SavedTensor tensor in latest.Tensors)
            {
                foreach (SavedSlice slice in tensor.Slices) reader.Verify(tensor, slice);
            }
        }

        Assert.Equal(found.Order(), found);
        Assert.InRange(found.Count, 6, 30);

        void Save(CheckpointStorage storage, params long[] steps)
        {
            using var checkpoints = new TrainingCheckpoints(new CheckpointOptions(storage) { Keep = 1, IsSynchronous = true }, strategy);
            foreach (long step in steps) checkpoints.Save(model, optimizer, new TrainingPosition { TotalSteps = step });
        }
    }

    [Fact]
    public async Task Each_rank_reads_little_more_than_its_part_and_verifies_it()
    {
        using (nn.Module<Tensor, Tensor> model = nn.Linear(512, 512))
        using (var optimizer = optim.SGD(model.parameters(), 0.1))
        using (var strategy = new SingleProcess())
        using (var checkpoints = new TrainingCheckpoints(new CheckpointOptions(directory), strategy))
        {
            strategy.Attach(model);
            checkpoints.Save(model, optimizer, default);
            checkpoints.Wait();
        }

        // A quarter of the values in whole blocks, and what says where they are.
        long values = 513 * 512 * sizeof(float);
        Assert.All(await LoadAsync(), bytes => Assert.InRange(bytes, values / 4, (values / 4) + (values / 32) + 20_000));

        string part = Directory.GetFiles(Folder(0), "*.safetensors").Single();
        byte[] content = File.ReadAllBytes(part);
        for (int rank = 0; rank < 4; rank++) content[(values / 8) + (rank * values / 4)] ^= 1;
        File.WriteAllBytes(part, content);
        AggregateException errors = (await Assert.ThrowsAsync<AggregateException>(LoadAsync)).Flatten();
        Assert.Equal(4, errors.InnerExceptions.Count(static error => error.Message.Contains("model.weight is damaged")));

        Task<long[]> LoadAsync() => RankThreads.Run(4, group =>
        {
            using nn.Module<Tensor, Tensor> model = nn.Linear(512, 512);
            using var strategy = new ShardedDataParallel(group);
            var storage = new CutStorage(new FolderStorage(directory), int.MaxValue);
            using var optimizer = optim.SGD(strategy.OptimizedParameters(model), 0.1);
            using var checkpoints = new TrainingCheckpoints(new CheckpointOptions(storage), strategy);
            Assert.NotNull(checkpoints.Load(model, optimizer));
            return Task.FromResult(storage.BytesRead);
        });
    }

    [Theory]
    [InlineData("index", "not a checkpoint index")]
    [InlineData("short", "was written with")]
    [InlineData("missing", "is missing")]
    [InlineData("outside", "'../secret' is not the name of a file")]
    [InlineData("shape", "oversized shape [9223372036854775807, 9223372036854775807]")]
    [InlineData("offset", "does not lie within")]
    [InlineData("null", "'tensors'")]
    [InlineData("version", "its version is 0")]
    public async Task What_is_damaged_is_passed_over_with_its_reason(string damage, string reason)
    {
        await Train(new CheckpointOptions(directory) { EverySteps = 4 }, maxSteps: 8);
        string index = Path.Combine(Folder(8), "index.json"), part = Directory.GetFiles(Folder(8), "*.safetensors").Single();
        JsonNode json = JsonNode.Parse(File.ReadAllText(index))!;
        JsonNode tensor = json["tensors"]!.AsArray().First(static one => one!["shape"]!.AsArray().Count == 2)!;
        switch (damage)
        {
            case "index": File.WriteAllText(index, File.ReadAllText(index)[..200]); break;
            case "short": File.WriteAllBytes(part, File.ReadAllBytes(part)[..^1]); break;
            case "missing": File.Delete(part); break;
            case "outside": json["files"]!["../secret"] = 1; break;
            case "shape": tensor["shape"] = new JsonArray(long.MaxValue, long.MaxValue); break;
            case "offset": tensor["slices"]![0]!["offset"] = new JsonArray(1, 0); break;
            case "null": json["tensors"]![0] = null; break;
            default: json["version"] = 0; break;
        }

        if (damage is "outside" or "shape" or "offset" or "null" or "version") File.WriteAllText(index, json.ToJsonString());
        var warnings = new List<string>();
        CheckpointIndex? found = new CheckpointFolder(new FolderStorage(directory)).FindLatestIntact(warnings.Add);
        Assert.Equal(4, found?.Step);
        Assert.Contains(reason, Assert.Single(warnings), StringComparison.Ordinal);
    }

    [Fact]
    public async Task A_flipped_bit_is_an_error_that_names_the_file_and_the_tensor()
    {
        await Train(new CheckpointOptions(directory) { EverySteps = 4 }, maxSteps: 4);
        string part = Directory.GetFiles(Folder(4), "*.safetensors").Single();
        byte[] content = File.ReadAllBytes(part);
        int weight = Encoding.UTF8.GetString(content, 0, 8192).IndexOf("\"model.", StringComparison.Ordinal);
        Assert.True(weight > 0);
        content[^3] ^= 4;
        File.WriteAllBytes(part, content);
        CheckpointIndex index = new CheckpointFolder(new FolderStorage(directory)).Read(4);
        var reader = new CheckpointReader(new FolderStorage(directory), index);
        string[] errors =
        [
            .. index.Tensors.SelectMany(tensor => tensor.Slices.Select(slice => (tensor, slice)))
                .Select(entry => Record.Exception(() => reader.Verify(entry.tensor, entry.slice))?.Message).OfType<string>(),
        ];
        Assert.Contains($"{Folder(4)}/{Path.GetFileName(part)}: ", Assert.Single(errors), StringComparison.Ordinal);
        Assert.Contains("is damaged: its checksum does not match", errors[0], StringComparison.Ordinal);
    }

    [Fact]
    public async Task Two_jobs_do_not_write_into_one_folder()
    {
        using IDisposable? other = new FolderStorage(directory).TryLock();
        var error = await Assert.ThrowsAsync<IOException>(() => Train(new CheckpointOptions(directory) { EverySteps = 4 }, maxSteps: 4));
        Assert.Contains($"another job writes its checkpoints to {directory}", error.Message, StringComparison.Ordinal);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Ranks_wait_longer_than_their_timeout_while_the_first_sees_whether_the_last_job_has_ended()
    {
        TimeSpan timeout = TimeSpan.FromSeconds(4);
        Ranks.Run(
            2, TransportKind.Tcp,
            group =>
            {
                var storage = new CutStorage(new FolderStorage(directory), int.MaxValue) { LockAnswer = Task.Delay(1.25 * timeout) };
                using var strategy = new DataParallel(group);
                using var checkpoints = new TrainingCheckpoints(new CheckpointOptions(storage) { Resume = true }, strategy);
                Assert.Null(new FolderStorage(directory).TryLock());
                group.Barrier();
            },
            options => options with { Timeout = timeout });
    }

    [Fact]
    public async Task The_successor_of_a_lost_first_rank_saves_without_waiting_for_its_lock()
    {
        var answer = new TaskCompletionSource();
        var storage = new CutStorage(new FolderStorage(directory), int.MaxValue) { LockAnswer = answer.Task };
        var options = new CheckpointOptions(storage) { EverySteps = 4, IsSynchronous = true };
        long?[] latest = await RankThreads.Run(1, group =>
        {
            using nn.Module<Tensor, Tensor> model = Small();
            using var strategy = new DataParallel(group);
            using var optimizer = optim.SGD(strategy.OptimizedParameters(model), 0.1);
            using var checkpoints = TrainingCheckpoints.OpenForFit(options, strategy, isSuccessor: true, isNew: false);
            checkpoints.Save(model, optimizer, new TrainingPosition { TotalSteps = 4 });
            return checkpoints.Latest;
        });
        answer.SetException(new IOException("the test is over"));
        Assert.Equal([4], latest);
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task A_folder_that_nobody_may_write_to_is_named_before_the_first_step()
    {
        var error = await Assert.ThrowsAsync<IOException>(() => Train(new CheckpointOptions("/sys/skein") { EverySteps = 4 }, maxSteps: 4));
        Assert.StartsWith("checkpoints cannot be written to /sys/skein (", error.Message, StringComparison.Ordinal);
    }

    [Fact]
    public async Task A_checkpoint_that_cannot_be_written_is_told_and_training_goes_on()
    {
        File.WriteAllText(Folder(4), "a file where the folder is to be");
        var warnings = new List<string>();
        (_, TrainingReport report) = await Train(new CheckpointOptions(directory) { EverySteps = 4, Warned = warnings.Add }, maxSteps: 8);
        Assert.Equal(8, report.Steps);
        Assert.Contains($"the checkpoint {Folder(4)} was not written: rank 0: ", Assert.Single(warnings), StringComparison.Ordinal);
        Assert.Equal([8L], Steps());
    }

    private static async Task<(float[] Parameters, TrainingReport Report)> Train(CheckpointOptions options, long? maxSteps)
    {
        using nn.Module<Tensor, Tensor> model = Small();
        using InMemoryDataset data = Models.Data();
        var trainer = new Trainer(model, static parameters => optim.AdamW(parameters, 0.01), Models.CrossEntropy)
        {
            BatchSize = 24,
            MaxSteps = maxSteps,
            Checkpoints = options,
        };
        TrainingReport report = await trainer.FitAsync(data, epochs: 3);
        return (Models.Parameters(model), report);
    }

    private static nn.Module<Tensor, Tensor> Small() =>
        Models.Seeded(1, static () => nn.Sequential(nn.Linear(20, 16), nn.Dropout(0.3), nn.Linear(16, 5)));

    // Messages have this slash on every system.
    private string Folder(long step) => $"{directory}/step-{step:D8}";

    private long[] Steps() =>
        [.. Directory.GetDirectories(directory).Select(static folder => long.Parse(Path.GetFileName(folder)[5..])).Order()];

    /// <summary>A process that ends after so many changes: those after them do not happen.</summary>
    private sealed class CutStorage(CheckpointStorage inner, int operations) : CheckpointStorage
    {
        private int left = operations;

        private long bytesRead;

        public long BytesRead => bytesRead;

        public Task LockAnswer { get; init; } = Task.CompletedTask;

        public override string Name => inner.Name;

        public override IReadOnlyList<string> Folders() => inner.Folders();

        public override IReadOnlyDictionary<string, long> Files(string folder) => inner.Files(folder);

        public override void Write(string folder, string file, Stream content)
        {
            Count();
            inner.Write(folder, file, content);
        }

        public override Stream OpenRead(string folder, string file, long offset, long length)
        {
            Interlocked.Add(ref bytesRead, length);
            return inner.OpenRead(folder, file, offset, length);
        }

        public override void Delete(string folder, IReadOnlyCollection<string> files)
        {
            foreach (string file in files)
            {
                Count();
                inner.Delete(folder, [file]);
            }
        }

        public override IDisposable? TryLock() => LockAnswer.Wait(Ranks.Limit) ? inner.TryLock() : throw new TimeoutException();

        private void Count()
        {
            if (left-- <= 0) throw new IOException("the process has ended");
        }
    }
}
