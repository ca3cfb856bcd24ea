using System.Collections.Concurrent;
using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Ranks that push share the work, validate and save as one job, whatever their speeds.</summary>
[Trait("Tier", "Full")]
public sealed class GossipPushProgressTests : IDisposable
{
    private const int Samples = 96, Batch = 24, StepsPerEpoch = Samples / Batch;
    private static readonly TimeSpan Limit = TimeSpan.FromSeconds(60);

    private readonly string folder = Directory.CreateTempSubdirectory("skein-push-").FullName;
    private readonly ConcurrentBag<int> trained = [];

    // Each label is its sample's number.
    private readonly InMemoryDataset numbered = new(ones(Samples, 1), arange(Samples, float32).view(-1, 1));

    public void Dispose()
    {
        numbered.Dispose();
        Directory.Delete(folder, recursive: true);
    }

    [Theory]
    [InlineData(0, false)]
    [InlineData(2, false)]
    [InlineData(2, true)]
    public async Task Beside_a_slow_rank_every_sample_counts_once_at_the_rate_of_its_step(int slow, bool equalShares)
    {
        const int Epochs = 5, Steps = Epochs * StepsPerEpoch;
        using var others = new CountdownEvent(2);
        int[] samples = new int[3];
        float[] weights = await Peers.Run(3, async place =>
        {
            using GossipPush strategy = await GossipPush.JoinAsync(place, new() { EqualShares = equalShares });
            using nn.Module<Tensor, Tensor> model = CreateZeroWeight();
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 1), WaitAndCount)
            {
                Strategy = strategy,
                BatchSize = Batch,
                LearningRate = static step => Steps - step,
                StepCompleted = step =>
                {
                    if (place.Rank != slow && step.Step == Steps) others.Signal();
                },
            };
            Assert.Equal(Steps, (await trainer.FitAsync(numbered, Epochs)).Steps);
            return Models.Parameters(model)[0];

            Tensor WaitAndCount(Tensor output, Tensor labels)
            {
                if (place.Rank == slow) Assert.True(others.Wait(Limit));
                samples[place.Rank] += (int)labels.numel();
                return CountSamples(output, labels);
            }
        });

        AssertEachSample(Epochs);
        Assert.Equal(Batch / 3 * (equalShares ? Steps : 1), samples[slow]);
        // Every gradient is 1, so one process would move by the sum of its rates.
        Assert.All(weights, weight => Assert.Equal(-Steps * (Steps + 1) / 2, weight, 1e-2));
    }

    [Fact]
    public async Task A_resume_on_fewer_ranks_repeats_no_sample_and_loses_no_update()
    {
        const int Epochs = 50;
        using var stop = new CancellationTokenSource();
        using var start = new Barrier(3);
        await Peers.Run(3, place => Assert.ThrowsAsync<TrainingCanceledException>(() => FitAsync(place, Epochs, trainer =>
        {
            if (trainer.Position.TotalSteps != 6) return;
            trainer.RequestCheckpoint();
            Assert.True(start.SignalAndWait(Limit));
            stop.Cancel();
        }, stop.Token)));
        Assert.InRange(trained.Count, 6 * Batch, (Epochs - 1) * Samples);

        float[] weights = await Peers.Run(2, place => FitAsync(place, Epochs));

        AssertEachSample(Epochs);
        Assert.All(weights, weight => Assert.Equal(-Epochs * StepsPerEpoch, weight, 1e-2));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task Early_stopping_restores_the_best_mean_on_every_rank(bool restartsRank)
    {
        const int BestEpoch = 2, Patience = 30;
        var log = new LogSignals("rank 1 has restarted");
        // Training moves the weight by -1 in each step, and so past this label.
        using var heldOut = new InMemoryDataset(ones(30, 1), full(30, 1, -StepsPerEpoch * (BestEpoch + 1f)));
        (TrainingReport Report, float Weight)[] ranks = await Peers.Run(3, async place =>
        {
            if (restartsRank && place.Rank == 1) await Assert.ThrowsAsync<EndOfStreamException>(() => ValidateAsync(place, fails: true));
            return await ValidateAsync(place with { Logger = log }, fails: false);
        });

        Assert.All(ranks, rank => Assert.Equal(FitEnd.Patience, rank.Report.End));
        Assert.All(ranks, rank => Assert.Equal((BestEpoch + 1 + Patience) * StepsPerEpoch, rank.Report.Steps));
        Assert.All(ranks, rank => Assert.Equal(-StepsPerEpoch * (BestEpoch + 1), rank.Weight, 1e-3));
        Assert.Equal([64, 16, 0, 16], ranks[0].Report.Evaluations.Take(4).Select(static one => Math.Round(one.Value, 2)));
        Assert.All(ranks[0].Report.Evaluations, static one => Assert.Equal(30, one.Report.Samples));

        async Task<(TrainingReport, float)> ValidateAsync(ProcessGroupOptions place, bool fails)
        {
            // With equal shares, the failing rank is sure to have a part of the evaluation.
            using GossipPush strategy = await GossipPush.JoinAsync(place, new() { EqualShares = restartsRank });
            using nn.Module<Tensor, Tensor> model = CreateZeroWeight();
            int evaluations = 0;
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 1), ComputeLoss)
            {
                Strategy = strategy,
                BatchSize = Batch,
                Validation = new(heldOut) { Patience = Patience, KeepBest = true },
                EvaluationCompleted = _ =>
                {
                    if (++evaluations == 6 && restartsRank && place.Rank == 0) log.WaitFor("rank 1 has restarted");
                },
            };
            return (await trainer.FitAsync(numbered, epochs: 1000), Models.Parameters(model)[0]);

            Tensor ComputeLoss(Tensor output, Tensor labels)
            {
                if (model.training) return output.mean();
                if (fails && evaluations == BestEpoch + 1) throw new EndOfStreamException("vanished");
                return nn.functional.mse_loss(output, labels);
            }
        }
    }

    [Fact]
    public async Task Without_rank_0_a_survivor_saves_its_last_whole_update_and_a_resume_skips_no_sample()
    {
        const int Epochs = 50;
        using var stop = new CancellationTokenSource();
        using var failure = new Barrier(2);
        await Peers.Run(2, async place =>
        {
            Exception error = await Assert.ThrowsAnyAsync<Exception>(() => FitAsync(place, Epochs, trainer =>
            {
                // Twice, so that the survivor has heard of rank 0's progress.
                if (trainer.Position.TotalSteps is 5 or 40) Assert.True(failure.SignalAndWait(Limit));
                if (trainer.Position.TotalSteps != 40) return;
                if (place.Rank == 0) throw new EndOfStreamException("vanished");
                trainer.RequestCheckpoint();
                stop.Cancel();
            }, stop.Token));
            if (place.Rank == 1) Assert.InRange(Assert.IsType<TrainingCanceledException>(error).SavedStep ?? 0, 5, 60);
            return true;
        });

        await Peers.Run(2, place => FitAsync(place, Epochs));

        Assert.All(trained.CountBy(static sample => sample), static count => Assert.InRange(count.Value, Epochs, Epochs + 10));
    }

    [Fact]
    public async Task A_plateau_schedule_follows_the_mean_loss_on_every_rank()
    {
        double[] rates = await Peers.Run(2, async place =>
        {
            using GossipPush strategy = await GossipPush.JoinAsync(place, new() { EqualShares = true });
            using nn.Module<Tensor, Tensor> model = CreateZeroWeight();
            // Rank 0's loss falls, but the mean rises.
            int slope = place.Rank == 0 ? -1 : 3;
            int steps = 0;
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 1), ComputeLoss)
            {
                Strategy = strategy,
                BatchSize = Batch,
                EpochScheduler = static optimizer => optim.lr_scheduler.ReduceLROnPlateau(optimizer, factor: 0.5, patience: 0),
            };
            await trainer.FitAsync(numbered, epochs: 3);
            return trainer.Optimizer!.ParamGroups.First().LearningRate;

            Tensor ComputeLoss(Tensor output, Tensor labels) => (0 * output.mean()) + 100 + (slope * steps++);
        });

        Assert.Equal([0.25, 0.25], rates);
    }

    [Fact]
    public async Task A_rank_without_progress_is_dropped_and_does_not_save()
    {
        using var finished = new ManualResetEventSlim();
        await Peers.Run(2, async place =>
        {
            if (place.Rank == 0)
            {
                await FitAsync(place with { Timeout = TimeSpan.FromSeconds(5) }, epochs: 3);
                finished.Set();
                return true;
            }

            using var stop = new CancellationTokenSource();
            PeerLostException error = await Assert.ThrowsAsync<PeerLostException>(() => FitAsync(place, epochs: 3, trainer =>
            {
                Assert.True(finished.Wait(Limit));
                trainer.RequestCheckpoint();
                stop.Cancel();
            }, stop.Token));
            MessageAssert.Names("rank 1 was dropped", error.Message);
            return true;
        });
    }

    private static TorchSharp.Modules.Linear CreateZeroWeight()
    {
        TorchSharp.Modules.Linear model = nn.Linear(1, 1, hasBias: false);
        nn.init.zeros_(model.weight);
        return model;
    }

    private Tensor CountSamples(Tensor output, Tensor labels)
    {
        foreach (float label in labels.data<float>()) trained.Add((int)label);
        return output.mean();
    }

    private void AssertEachSample(int times) =>
        Assert.Equal(Enumerable.Range(0, Samples).SelectMany(sample => Enumerable.Repeat(sample, times)), trained.Order());

    private async Task<float> FitAsync(
        ProcessGroupOptions place, int epochs, Action<Trainer>? stepped = null, CancellationToken cancellationToken = default)
    {
        using GossipPush strategy = await GossipPush.JoinAsync(place, cancellationToken: cancellationToken);
        using nn.Module<Tensor, Tensor> model = CreateZeroWeight();
        Trainer trainer = null!;
        trainer = new Trainer(model, static parameters => optim.SGD(parameters, 1), CountSamples)
        {
            Strategy = strategy,
            BatchSize = Batch,
            Checkpoints = new(folder) { Resume = true },
            StepCompleted = _ => stepped?.Invoke(trainer),
        };
        await trainer.FitAsync(numbered, epochs, cancellationToken);
        return Models.Parameters(model)[0];
    }
}
