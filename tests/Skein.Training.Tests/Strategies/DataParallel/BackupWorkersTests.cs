using Skein.Collectives;
using Skein.Training.Data;
using Skein.Training.Strategies.DataParallelism;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

public class BackupWorkersTests
{
    private const int Samples = 96;
    private const int Batch = 12;

    [Fact]
    public async Task Steps_are_means_over_those_who_come_first_and_who_is_late_ends_equal()
    {
        using var late = new ManualResetEventSlim();
        (float[] First, float[] Second, long Dropped)[] ranks = await RankThreads.Run(3, async group =>
        {
            using InMemoryDataset data = Models.Data(Samples);
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using BackupWorkers strategy = await BackupWorkers.CreateAsync(group, backups: 1);
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1, momentum: 0.9), Loss)
            {
                Strategy = strategy,
                BatchSize = Batch,
                StepCompleted = step =>
                {
                    if (group.Rank == 0 && step.Step == Samples / Batch) late.Set();
                },
            };
            await trainer.FitAsync(data);
            (float[] first, long dropped) = (Models.Parameters(model), strategy.Dropped);
            // Now whoever is last is late.
            await trainer.FitAsync(data, epochs: 3);
            trainer.Optimizer!.Dispose();
            return (first, Models.Parameters(model), dropped);

            Tensor Loss(Tensor output, Tensor labels)
            {
                if (group.Rank == 2) Assert.True(late.Wait(TimeSpan.FromSeconds(30)));
                return Models.CrossEntropy(output, labels);
            }
        });
        Assert.Equal([0, 0, Samples / Batch], ranks.Select(static rank => rank.Dropped));
        Models.AssertClose(WithoutLastThird(), ranks[0].First, 1e-4, 1e-6);
        Assert.All(ranks, rank => Assert.Equal(ranks[0].First, rank.First));
        Assert.All(ranks, rank => Assert.Equal(ranks[0].Second, rank.Second));
        Assert.NotEqual(ranks[0].First, ranks[0].Second);
    }

    [Fact]
    public async Task When_a_rank_fails_the_others_are_not_kept_waiting()
    {
        Exception[] errors = await RankThreads.Run(3, async group =>
        {
            using InMemoryDataset data = Models.Data(Samples);
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using BackupWorkers strategy = await BackupWorkers.CreateAsync(group, backups: 1);
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), (output, labels) =>
                group.Rank == 1 ? throw new InvalidDataException("no labels") : Models.CrossEntropy(output, labels))
            {
                Strategy = strategy,
            };
            return (Exception)await Assert.ThrowsAnyAsync<Exception>(() => trainer.FitAsync(data, epochs: 1_000_000));
        });
        Assert.IsType<InvalidDataException>(errors[1]);
        Assert.All([errors[0], errors[2]], static error =>
            Assert.StartsWith("rank 1 ", Assert.IsType<PeerLostException>(error).Message, StringComparison.Ordinal));
    }

    /// <summary>One process that leaves out what the last of three ranks would have had of each batch.</summary>
    private static float[] WithoutLastThird()
    {
        using InMemoryDataset data = Models.Data(Samples);
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using optim.Optimizer optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.9);
        long[] order = new DistributedSampler(Samples, Batch, 0, 1).Order.ToArray();
        foreach (long[] batch in order.Chunk(Batch))
        {
            using DisposeScope scope = NewDisposeScope();
            (Tensor features, Tensor labels) = data.Gather(batch.AsSpan(0, 2 * Batch / 3), CPU);
            optimizer.zero_grad();
            Models.CrossEntropy(model.call(features), labels).backward();
            optimizer.step();
        }

        return Models.Parameters(model);
    }
}
