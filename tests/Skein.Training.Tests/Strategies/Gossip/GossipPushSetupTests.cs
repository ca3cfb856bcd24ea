using Skein.Collectives;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Ranks that push may differ in their data and settings. Each then trains its own steps, and all end with one model.</summary>
public sealed class GossipPushSetupTests : IDisposable
{
    private const int Batch = 4;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-push-setup-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(6, true)]
    [InlineData(10, false)]
    [Trait("Tier", "Full")]
    public async Task Each_rank_trains_its_own_steps_beside_checkpoints(int stepsOfSecond, bool secondSaves)
    {
        var ranks = await Peers.Run(2, place =>
            place.Rank == 0 ? FitAsync(place, steps: 10, saves: true) : FitAsync(place, stepsOfSecond, secondSaves));

        Assert.Equal([10, stepsOfSecond], ranks.Select(static rank => rank.Passes));
        // Each step moves its rank's weight by -1.
        Assert.All(ranks, rank => Assert.Equal(-(10 + stepsOfSecond) / 2.0, rank.Weight, 1e-3));
    }

    [Fact]
    public async Task A_restarted_rank_rejoins_and_its_cancellation_reaches_the_other()
    {
        const int Epochs = 1_000_000;
        using var stop = new CancellationTokenSource();
        await Peers.Run(2, async place =>
        {
            if (place.Rank == 0) return await Assert.ThrowsAsync<TrainingCanceledException>(() => FitAsync(place, 10, epochs: Epochs));
            await Assert.ThrowsAsync<EndOfStreamException>(
                () => FitAsync(place, 6, epochs: Epochs, stepped: static _ => throw new EndOfStreamException("vanished")));
            return await Assert.ThrowsAsync<TrainingCanceledException>(
                () => FitAsync(place, 6, epochs: Epochs, stepped: _ => stop.Cancel(), cancellationToken: stop.Token));
        });
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Validation_is_refused()
    {
        InvalidOperationException[] errors = await Peers.Run(
            2, place => Assert.ThrowsAsync<InvalidOperationException>(() => FitAsync(place, steps: 2 + place.Rank, validates: true)));

        Assert.All(errors, static error => Assert.Contains("cannot validate", error.Message, StringComparison.Ordinal));
    }

    private async Task<(int Passes, float Weight)> FitAsync(
        ProcessGroupOptions place, int steps, bool saves = false, bool validates = false, int epochs = 1, Action<StepInfo>? stepped = null,
        CancellationToken cancellationToken = default)
    {
        using GossipPush strategy = await GossipPush.JoinAsync(place, cancellationToken: cancellationToken);
        using var data = new InMemoryDataset(ones(steps * Batch, 1), zeros(steps * Batch, 1));
        using var model = nn.Linear(1, 1, hasBias: false);
        nn.init.zeros_(model.weight);
        int passes = 0;
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 1), CountPass)
        {
            Strategy = strategy,
            BatchSize = Batch,
            Checkpoints = saves ? new(folder) { EverySteps = 4 } : null,
            Validation = validates ? new(data) : null,
            StepCompleted = stepped,
        };
        await trainer.FitAsync(data, epochs, cancellationToken);
        return (passes, Models.Parameters(model)[0]);

        Tensor CountPass(Tensor output, Tensor labels)
        {
            passes++;
            return output.mean();
        }
    }
}
