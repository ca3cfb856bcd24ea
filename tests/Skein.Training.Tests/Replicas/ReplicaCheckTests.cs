using System.Globalization;
using Skein.Hosting.Observability;
using Skein.TestKit;
using Skein.Training.Data;
using Skein.Training.Replication;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Gradients;

public class ReplicaCheckTests
{
    [Fact]
    public async Task The_rank_with_a_flipped_bit_is_named_with_the_step_and_the_tensor()
    {
        string directory = Directory.CreateTempSubdirectory("skein-replicas-").FullName;
        ReplicaMismatchException?[] errors = await Train(3, "ddp", flipping: 1, directory);
        Assert.All(errors, error =>
        {
            Assert.Equal([1], error!.OddRanks);
            Assert.Equal((4, "model.2.weight"), (error.Step, error.Tensor));
            MessageAssert.Names("rank 1…majority (rank 0, 2)…step 4…'model.2.weight'", error.Message);
        });
        Finding found = Assert.Single(Diagnosis.Of(directory));
        Assert.Equal(("replica-drift", 1, 4), (found.Cause, found.Rank, found.SinceStep));
        Directory.Delete(directory, recursive: true);
    }

    [Fact]
    public async Task Of_two_ranks_both_values_are_told()
    {
        ReplicaMismatchException?[] errors = await Train(2, "ddp", flipping: 0);
        Assert.All(errors, error =>
        {
            Assert.Empty(error!.OddRanks);
            Assert.Matches("'model.2.weight': [0-9a-f]{16} on rank 0, [0-9a-f]{16} on rank 1;", error.Message);
        });
        Assert.Equal(errors[0]!.Message, errors[1]!.Message);
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("overlap")]
    public async Task Ranks_that_are_equal_train_on(string kind) => Assert.All(await Train(2, kind, flipping: null), Assert.Null);

    [Theory]
    [InlineData("zero3", "ShardedDataParallel")]
    [InlineData("gossip", "Gossip")]
    public async Task Where_ranks_have_nothing_in_common_it_is_refused(string kind, string name)
    {
        var errors = (await Assert.ThrowsAsync<AggregateException>(() => Train(2, kind, flipping: null))).Flatten().InnerExceptions;
        Assert.All(errors, error =>
        {
            string message = Assert.IsType<NotSupportedException>(error).Message;
            MessageAssert.Names($"{name}…VerifyReplicas", message);
        });
    }

    [Fact]
    public void Every_bit_and_every_place_counts()
    {
        var bytes = new byte[400];
        new Random(1).NextBytes(bytes);
        var hashes = new HashSet<ulong> { Fingerprint.Of(bytes), Fingerprint.Of(bytes, 1), Fingerprint.Of([.. bytes, 0]) };
        for (int bit = 0; bit < 8 * bytes.Length; bit++)
        {
            bytes[bit / 8] ^= (byte)(1 << (bit % 8));
            hashes.Add(Fingerprint.Of(bytes));
            bytes[bit / 8] ^= (byte)(1 << (bit % 8));
        }

        // The first 32 bytes in another's place.
        for (int at = 32; at < 384; at += 32)
        {
            hashes.Add(Fingerprint.Of([.. bytes[at..(at + 32)], .. bytes[32..at], .. bytes[..32], .. bytes[(at + 32)..]]));
        }

        Assert.Equal(3 + (8 * bytes.Length) + 11, hashes.Count);
        // The same on machines with other registers.
        Assert.Equal("19c459b2ac0f0e65", Fingerprint.Of(bytes).ToString("x16", CultureInfo.InvariantCulture));
    }

    /// <summary>Trains for six steps, compared every two; that rank has a bit flipped after the third.</summary>
    private static Task<ReplicaMismatchException?[]> Train(
        int ranks, string kind, int? flipping, string? recorders = null) => RankThreads.Run(ranks, recorders, async group =>
    {
        using InMemoryDataset data = Models.Data();
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using Strategy strategy = Strategies.Create(kind, group);
        var trainer = new Trainer(model, static parameters => optim.Adam(parameters, 0.01), Models.CrossEntropy)
        {
            Strategy = strategy,
            BatchSize = 12,
            MaxSteps = 6,
            VerifyReplicas = 2,
            StepCompleted = step =>
            {
                if (step.Step == 3 && group.Rank == flipping) BitFlip.In(strategy.Layout.Holders(model), draw: 2);
            },
        };
        try
        {
            await trainer.FitAsync(data);
            return null;
        }
        catch (ReplicaMismatchException error)
        {
            return error;
        }
    });
}
