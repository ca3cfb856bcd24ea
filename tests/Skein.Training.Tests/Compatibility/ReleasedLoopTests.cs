using System.Text.Json;
using Skein.TestKit;
using Skein.Training.Checkpointing;

namespace Skein.Training.Tests;

/// <summary>The half-trained runs of <see cref="ReleasedPrograms"/> resume, and end as they did with the release that began them.</summary>
[Trait("Tier", "Full")]
public sealed class ReleasedLoopTests : IDisposable
{
    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData("83a15663")]
    [InlineData("eee8a3ee")]
    public async Task A_gan_resumes_with_its_optimizers_schedulers_random_numbers_and_registered_state(string release)
    {
        using var files = new ReleaseScenario($"{release}/loop-gan");
        kit.Checkpoints = Resume(files);

        Dictionary<string, float[]>[] results = await kit.RunAsync(1, ReleasedPrograms.TrainGan);

        AssertReleasedResult(files, "gan", results[0]);
        Assert.Empty(kit.Warnings);
    }

    [Theory]
    [InlineData(2, 3)]
    [InlineData(3, 2)]
    [InlineData(1, 0)]
    public async Task A_sharded_loop_resumes_on_any_number_of_ranks(int ranks, int zero)
    {
        using var files = new ReleaseScenario("83a15663/loop-sharded");
        kit.Checkpoints = Resume(files);
        kit.Zero = zero;

        Dictionary<string, float[]>[] results = await kit.RunAsync(
            ranks, options => ReleasedPrograms.TrainRegression(options, files.PathOf("model.bin")));

        AssertReleasedResult(files, "regression", results[0]);
        Assert.Empty(kit.Warnings);
    }

    [Theory]
    [InlineData("marked")]
    [InlineData("new")]
    public async Task A_trainer_on_a_loader_keeps_its_batch_size(string run)
    {
        using var files = new ReleaseScenario("83a15663/loader-batches");
        AssertReleasedResult(files, run, await ReleasedPrograms.FitLoaderAsync(files.PathOf(run), epochs: 3));
    }

    private static CheckpointOptions Resume(ReleaseScenario files) => new(files.PathOf("run/checkpoints")) { Resume = true };

    private static void AssertReleasedResult(ReleaseScenario files, string program, Dictionary<string, float[]> result)
    {
        RecordedCommand recorded = files.For("program").Single(command => command.Command == program);
        Dictionary<string, float[]> released = recorded.Output.Deserialize<Dictionary<string, float[]>>()!;
        Assert.Equal(released.Keys, result.Keys);
        Assert.All(released, field => LoopKit.AssertClose(field.Value, result[field.Key]));
    }
}
