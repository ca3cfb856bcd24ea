using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A request to save and stop that arrives after the last step.</summary>
public sealed class PreemptionTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-preemption-").FullName;
    private readonly InMemoryDataset data = Models.Data();

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Theory]
    [InlineData("single", 1, "evaluate")]
    [InlineData("single", 1, "predict")]
    [InlineData("ddp", 2, "other work")]
    [InlineData("mesh pipeline", 4, "evaluate")]
    [InlineData("diloco", 2, "evaluate")]
    [Trait("Tier", "Full")]
    public async Task The_finished_fit_is_saved_and_resumes_with_its_report(string kind, int ranks, string phase)
    {
        Outcome[] stopped = await Half.On(kind, ranks, strategy => RunAsync(strategy, async trainer =>
        {
            // Only one rank is told.
            var token = new CancellationToken(strategy.IsMain);
            if (strategy.IsMain) trainer.RequestCheckpoint();
            var error = await Assert.ThrowsAsync<TrainingCanceledException>(() => phase switch
            {
                "evaluate" => trainer.EvaluateAsync(data, token),
                "predict" => trainer.PredictAsync(data, token),
                _ => trainer.ThrowIfCanceledAsync(token),
            });
            Assert.Equal(8, error.SavedStep);
        }));
        Outcome[] resumed = await Half.On(kind, ranks, strategy => RunAsync(strategy, static trainer =>
        {
            Assert.Equal(8, trainer.ResumedFromStep);
            return trainer.ThrowIfCanceledAsync(CancellationToken.None);
        }));
        Assert.Equal(stopped[0].Checksum, resumed[0].Checksum);
        Assert.Equal(8, resumed[0].Report.Steps);
        // Ranks that train apart have their own losses, and a checkpoint keeps one rank's.
        Assert.Contains(stopped, rank => rank.Report.LossHistory.SequenceEqual(resumed[0].Report.LossHistory));
        Assert.Contains(stopped, rank => rank.Report.TrainLoss == resumed[0].Report.TrainLoss);
    }

    [Fact]
    public async Task A_cancellation_without_a_request_saves_nothing()
    {
        await RunAsync(
            new SingleProcess(), trainer => Assert.ThrowsAsync<OperationCanceledException>(() => trainer.EvaluateAsync(data, new(true))));
        Assert.Empty(Checkpoint.Steps(new FolderStorage(directory)));
    }

    private async Task<Outcome> RunAsync(Strategy strategy, Func<Trainer, Task> after)
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        var trainer = new Trainer(model, static parameters => optim.AdamW(parameters, 0.01), Models.CrossEntropy)
        {
            Strategy = strategy,
            BatchSize = 24,
            Checkpoints = new CheckpointOptions(directory) { Resume = true, Resumed = static _ => { }, Warned = static _ => { } },
        };
        TrainingReport report = await trainer.FitAsync(data, epochs: 2);
        await after(trainer);
        return new Outcome(report, ParameterChecksum.Agree(strategy, model));
    }

    private sealed record Outcome(TrainingReport Report, string Checksum);
}
