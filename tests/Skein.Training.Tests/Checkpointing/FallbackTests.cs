using System.Collections.Concurrent;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>When resuming skips the latest checkpoint, and when it must not.</summary>
public sealed class FallbackTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-fallback-").FullName;
    private readonly ConcurrentQueue<string> warnings = [];

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    [Trait("Tier", "Full")]
    public async Task Flipped_bits_cost_one_resume_only_the_damaged_checkpoints(int ranks)
    {
        string whole = (await TrainAsync(ranks))[0].Checksum;
        foreach (string step in (string[])["step-00000008", "step-00000012"])
        {
            string part = Directory.GetFiles(Path.Combine(directory, step), "*.safetensors").Max()!;
            byte[] content = await File.ReadAllBytesAsync(part);
            content[^3] ^= 4;
            await File.WriteAllBytesAsync(part, content);
        }

        Assert.All(await TrainAsync(ranks), result => Assert.Equal((whole, 4), result));

        Assert.Equal(2, warnings.Count(static warning => warning.Contains("is damaged", StringComparison.Ordinal)));
        Assert.All(await TrainAsync(ranks), result => Assert.Equal((whole, 12), result));
    }

    [Fact]
    public async Task Neither_a_kill_nor_a_storage_error_counts_as_a_crash()
    {
        await TrainAsync(1);
        var folder = new CheckpointFolder(new FolderStorage(directory));
        for (int attempt = 0; attempt < 3; attempt++) await Assert.ThrowsAnyAsync<Exception>(() => TrainAsync(1, epochs: 4, Fail));

        Assert.Equal(12, FindLatest());

        void Fail()
        {
            // A process that is killed now leaves the folder as it is.
            Assert.Equal(12, FindLatest());
            throw new IOException("the disk is gone");
        }

        long FindLatest() => folder.FindLatestIntact(warnings.Enqueue)!.Step;
    }

    private Task<(string Checksum, long? ResumedFrom)[]> TrainAsync(int ranks, int epochs = 3, Action? stepped = null) =>
        RankThreads.Run(ranks, async group =>
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using InMemoryDataset data = Models.Data();
            using var strategy = new ShardedDataParallel(group);
            var trainer = new Trainer(model, static parameters => optim.AdamW(parameters, 0.01), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 24,
                StepCompleted = _ => stepped?.Invoke(),
                Checkpoints = new(directory) { EverySteps = 4, Resume = true, Warned = warnings.Enqueue, Resumed = static _ => { } },
            };
            await trainer.FitAsync(data, epochs);
            return (ParameterChecksum.Agree(strategy, model), trainer.ResumedFromStep);
        });
}
