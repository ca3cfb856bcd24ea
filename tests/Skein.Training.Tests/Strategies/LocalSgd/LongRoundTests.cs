using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A DiLoCo round that outlasts the fit, in which each step of rank 1 takes a second by its clock.</summary>
public sealed class LongRoundTests : IDisposable
{
    private const int Steps = 30;

    private readonly InMemoryDataset data = Models.Data();
    private readonly string directory = Directory.CreateTempSubdirectory("skein-round-").FullName;

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Theory]
    [InlineData(0)]
    [InlineData(1)]
    [Trait("Tier", "Full")]
    public async Task A_preempted_round_is_saved_two_steps_later_and_resumes_exactly(int signalled)
    {
        long?[] saved = await RankThreads.Run(3, async group =>
        {
            using var signal = new CancellationTokenSource();
            var error = await Assert.ThrowsAsync<TrainingCanceledException>(() => TrainAsync(group, new(directory), Preempt, signal));
            return error.SavedStep;

            void Preempt(Trainer trainer)
            {
                if (group.Rank != signalled || trainer.Position.TotalSteps != 9) return;
                trainer.RequestCheckpoint();
                signal.Cancel();
            }
        });
        Assert.Equal([11, 11, 11], saved);

        float[][] expected = await RankThreads.Run(3, group => TrainAsync(group));
        Assert.Equal(expected, await RankThreads.Run(3, group => TrainAsync(group, new(directory) { Resume = true })));
    }

    [Fact]
    public async Task A_fast_rank_is_never_more_than_two_slow_steps_ahead()
    {
        long[] done = new long[2];
        await RankThreads.Run(2, group => TrainAsync(group, ended: trainer =>
        {
            long step = trainer.Position.TotalSteps;
            Volatile.Write(ref done[group.Rank], step);
            // Rank 1 lags as far as it can.
            long lead = Math.Min(step + 1, Steps);
            if (group.Rank == 1) Assert.True(SpinWait.SpinUntil(() => Volatile.Read(ref done[0]) >= lead, group.Timeout));
            else Assert.InRange(step - Volatile.Read(ref done[1]), 0, 2);
        }));
    }

    private async Task<float[]> TrainAsync(
        ProcessGroup group, CheckpointOptions? checkpoints = null, Action<Trainer>? ended = null, CancellationTokenSource? signal = null)
    {
        var time = new StepTime();
        using var strategy = new LocalSgd(group, LocalSgdOptions.DiLoCo(1000)) { Time = time };
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using var optimizer = optim.AdamW(model.parameters(), 0.01);
        Trainer trainer = null!;
        trainer = new Trainer(model, optimizer, ComputeLoss)
        {
            Strategy = strategy,
            BatchSize = 24,
            MaxSteps = Steps,
            Checkpoints = checkpoints,
            StepCompleted = _ => ended?.Invoke(trainer),
        };
        await trainer.FitAsync(data, 100, signal?.Token ?? default);
        return Models.Parameters(model);

        Tensor ComputeLoss(Tensor output, Tensor labels)
        {
            if (group.Rank == 1) time.Now += TimeSpan.FromSeconds(1);
            return Models.CrossEntropy(output, labels);
        }
    }
}
