using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Which checkpoint a run resumes from, and what it reports about that.</summary>
public sealed class ResumeFromTests : IAsyncLifetime
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-resume-from-").FullName;
    private readonly List<string> warnings = [];
    private readonly List<ResumeResult> results = [];
    private float[] uninterrupted = [];

    // 12 steps in epochs of 4, with checkpoints at 5, 10 and 12.
    public async ValueTask InitializeAsync() => uninterrupted = await TrainAsync(Options("run/checkpoints"));

    public ValueTask DisposeAsync()
    {
        Directory.Delete(directory, recursive: true);
        return default;
    }

    [Theory]
    [InlineData("run/checkpoints/step-00000005/", 5L)]
    [InlineData("run/checkpoints/step-00000005/index.json", 5L)]
    [InlineData("best", 10L)]
    [InlineData("run/checkpoints", 12L)]
    [InlineData("run", 12L)]
    public async Task A_named_checkpoint_continues_the_run_elsewhere_and_is_not_changed(string path, long step)
    {
        Directory.Move(Here("run/checkpoints/step-00000010"), Here("best"));
        string[] before = Directory.GetFiles(directory, "*", SearchOption.AllDirectories);
        Assert.Equal(uninterrupted, await TrainAsync(Options("new") with { ResumeFrom = new(Here(path)), Keep = 1 }));
        Assert.Equal(step, Assert.Single(results).Step);
        Assert.Empty(warnings);
        Assert.Equal([12L], Checkpoint.Steps(new FolderStorage(Here("new"))));
        Directory.Delete(Here("new"), recursive: true);
        Assert.Equal(before.Order(), Directory.GetFiles(directory, "*", SearchOption.AllDirectories).Order());
    }

    [Fact]
    public async Task All_ranks_resume_from_the_named_checkpoint()
    {
        float[][] ranks = await RankThreads.Run(2, async group =>
        {
            using var strategy = new DataParallel(group);
            CheckpointSource source = new(new FolderStorage(Here("run/checkpoints")), 5);
            return await TrainAsync(Options("new") with { ResumeFrom = source }, strategy: strategy);
        });
        Assert.Equal(new ResumeResult($"{Here("run/checkpoints")}/step-00000005", 5), Assert.Single(results));
        Assert.All(ranks, rank => Models.AssertClose(uninterrupted, rank, 1e-3, 1e-5));
    }

    [Fact]
    public async Task After_a_rollback_resume_follows_the_new_run_and_later_checkpoints_survive()
    {
        CheckpointOptions options = Options("run/checkpoints") with { Keep = 1 };
        await TrainAsync(options with { ResumeFrom = new(Here("run/checkpoints/step-00000005")) }, maxSteps: 7);
        MessageAssert.Names("2…12", Assert.Single(warnings));
        Assert.Equal([12L, 10, 7], Checkpoint.Steps(options.Storage));
        Assert.Equal(uninterrupted, await TrainAsync(options with { Resume = true }));
        await TrainAsync(options with { Resume = true });
        Assert.Equal([5L, 7, 12], results.Select(static result => result.Step));
    }

    [Fact]
    public async Task With_resume_the_named_checkpoint_is_used_only_until_the_run_has_its_own()
    {
        CheckpointOptions options = Options("new") with { ResumeFrom = new(Here("run/checkpoints/step-00000005")), Resume = true };
        await TrainAsync(options, maxSteps: 7);
        await Assert.ThrowsAsync<IOException>(() => TrainAsync(options with { Resume = false }));
        Assert.Equal(uninterrupted, await TrainAsync(options));
        Assert.Equal([5L, 7], results.Select(static result => result.Step));
    }

    [Theory]
    [InlineData("run/checkpoints/step-00000006")]
    [InlineData("nowhere")]
    public async Task A_missing_named_checkpoint_is_an_error(string path)
    {
        CheckpointOptions options = Options("new") with { ResumeFrom = new(Here(path)) };
        Assert.Contains(Here(path), ToLocalPaths(Assert.Throws<InvalidDataException>(options.CheckResume).Message));
        await Assert.ThrowsAsync<InvalidDataException>(() => TrainAsync(options));
    }

    [Theory]
    [InlineData("run", "run/checkpoints")]
    [InlineData("run/checkpoints/checkpoints", "run/checkpoints")]
    [InlineData("run/checkpoints/step-00000005", "run/checkpoints/step-00000005")]
    [InlineData("run/checkpoints/step-00000005/checkpoints", "run/checkpoints/step-00000005")]
    public async Task Resuming_at_the_wrong_folder_level_is_refused_and_changes_nothing(string path, string named)
    {
        string[] before = Directory.GetFileSystemEntries(directory, "*", SearchOption.AllDirectories);
        var error = await Assert.ThrowsAsync<InvalidDataException>(() => TrainAsync(Options(path) with { Resume = true }));
        Assert.Contains($"{Here(named)} ", ToLocalPaths(error.Message), StringComparison.Ordinal);
        Assert.Equal(before, Directory.GetFileSystemEntries(directory, "*", SearchOption.AllDirectories));
    }

    [Fact]
    public async Task Finding_nothing_is_reported()
    {
        Assert.Equal(uninterrupted, await TrainAsync(Options("new") with { Resume = true }));
        Assert.Equal(new ResumeResult(Here("new"), null), Assert.Single(results));
        Assert.Empty(warnings);
    }

    [Theory]
    [InlineData("seed", "seed…0…9")]
    [InlineData("count", "96…100")]
    [InlineData("one value", "data")]
    [InlineData("shuffle", "shuffling")]
    public async Task A_changed_sample_order_is_warned_of(string change, string values)
    {
        await TrainAsync(Options("new") with { ResumeFrom = new(Here("run/checkpoints/step-00000005")) }, change: change);
        MessageAssert.Names(values, Assert.Single(warnings));
    }

    [Fact]
    public async Task A_huge_index_is_skipped_by_name_without_being_read()
    {
        string index = Here("run/checkpoints/step-00000012/index.json");
        using (FileStream file = File.OpenWrite(index)) file.SetLength(3L << 30);
        Assert.Equal(uninterrupted, await TrainAsync(Options("run/checkpoints") with { Resume = true }));
        Assert.Equal(10, Assert.Single(results).Step);
        MessageAssert.Names($"{index}…{3L << 30}", ToLocalPaths(Assert.Single(warnings)));
    }

    // As in a bucket, a slash precedes the step in a checkpoint's name on every system.
    private static string ToLocalPaths(string message) => message.Replace('/', Path.DirectorySeparatorChar);

    private string Here(string path) => Path.GetFullPath(path, directory);

    private CheckpointOptions Options(string path) => new(Here(path)) { EverySteps = 5, Warned = warnings.Add, Resumed = results.Add };

    private static async Task<float[]> TrainAsync(
        CheckpointOptions options, long? maxSteps = null, string? change = null, Strategy? strategy = null)
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using InMemoryDataset data = Models.Data(change == "count" ? 100 : 96);
        if (change == "one value") data.Features[33, 7] = 5f;
        await new Trainer(model, static parameters => optim.SGD(parameters, 0.05, momentum: 0.9), Models.CrossEntropy)
        {
            Strategy = strategy ?? new SingleProcess(),
            BatchSize = 24,
            MaxSteps = maxSteps,
            Seed = change == "seed" ? 9 : 0,
            Shuffle = change != "shuffle",
            Checkpoints = options,
        }.FitAsync(data, epochs: 3);
        return Models.Parameters(model);
    }
}
