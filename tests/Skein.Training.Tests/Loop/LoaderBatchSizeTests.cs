using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A trainer without a batch size takes its loader's, except in a run that an earlier release began.</summary>
public sealed class LoaderBatchSizeTests : IDisposable
{
    private const int Samples = 128;
    private const int LoaderSize = 16;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-loader-").FullName;
    private readonly RecordingLogger logger = new();

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("whole", Samples / LoaderSize)]
    [InlineData("sampled", 48 / LoaderSize)]
    [InlineData("subset", 48 / LoaderSize)]
    [InlineData("selected", Samples / LoaderSize)]
    [InlineData("weighted", Samples / LoaderSize)]
    [InlineData("local", Samples / LoaderSize)]
    public async Task A_fit_has_the_batches_of_its_loader(string form, int steps)
    {
        Assert.Equal(steps, (await FitAsync(new SingleProcess(), form)).Steps);
        Assert.Empty(logger.Warnings);
    }

    [Fact]
    public async Task The_loaders_size_is_the_global_one()
    {
        float[] expected = (await FitAsync(new SingleProcess(), batchSize: LoaderSize)).Parameters;
        Assert.All(
            await RankThreads.Run(2, group => FitAsync(new DataParallel(group))),
            rank => Models.AssertClose(expected, rank.Parameters, 1e-4, 1e-6));
    }

    [Fact]
    public async Task Ranks_with_their_own_loaders_are_told_the_size()
    {
        Assert.Equal(2 * Samples / 64, (await RankThreads.Run(2, group => FitAsync(new DataParallel(group), "local")))[0].Steps);
        Assert.Matches("64.*16.*BatchSize", Assert.Single(logger.Warnings));
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public async Task A_resumed_run_keeps_its_size(bool isReleased)
    {
        int? size = isReleased ? 64 : null;
        float[] expected = (await FitAsync(new SingleProcess(), epochs: 3, batchSize: size)).Parameters;
        await FitAsync(new SingleProcess(), epochs: 1, batchSize: size, saves: true);
        if (isReleased)
        {
            var folder = new CheckpointFolder(new FolderStorage(directory));
            folder.Commit(folder.Read(folder.FindLatestStep()!.Value) with { SkeinVersion = "0.4.0" });
        }

        await FitAsync(new SingleProcess(), epochs: 2, saves: true);
        Assert.Equal(expected, (await FitAsync(new SingleProcess(), epochs: 3, saves: true)).Parameters);
        Assert.Equal(isReleased ? 2 : 0, logger.Warnings.Length);
    }

    private async Task<(long Steps, float[] Parameters)> FitAsync(
        Strategy created, string form = "whole", int epochs = 1, int? batchSize = null, bool saves = false)
    {
        using Strategy strategy = created;
        strategy.LoopCheck.Logger = logger;
        using InMemoryDataset rows = Models.Data(Samples);
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using optim.Optimizer optimizer = optim.SGD(model.parameters(), 0.1);
        long[] some = [.. Enumerable.Range(1, 48).Select(static sample => (long)sample)];
        var tensors = utils.data.TensorDataset(rows.Features, rows.Labels);
        using var loader = form == "sampled"
            ? utils.data.DataLoader(tensors, LoaderSize, some)
            : utils.data.DataLoader(tensors, LoaderSize);
        Dataset<IList<Tensor>> data = Dataset.Of(loader);
        data = form switch
        {
            "subset" => data.Subset(some),
            "selected" => data.Select(static batch => batch),
            "weighted" => data.Weighted([.. Enumerable.Repeat(1.0, Samples)]),
            "local" => data.OfThisRank(),
            _ => data,
        };

        CheckpointOptions? checkpoints = saves ? new(directory) { Resume = true, EverySteps = 100, Resumed = static _ => { } } : null;
        Trainer<IList<Tensor>> trainer = batchSize is { } size
            ? new(model, optimizer, Loss) { Strategy = strategy, Checkpoints = checkpoints, BatchSize = size }
            : new(model, optimizer, Loss) { Strategy = strategy, Checkpoints = checkpoints };
        TrainingReport report = await trainer.FitAsync(data, epochs);
        return (report.Steps, Models.Parameters(model));

        Tensor Loss(IList<Tensor> batch) => Models.CrossEntropy(model.call(batch[0]), batch[1]);
    }
}
