using Skein.TestKit;
using Skein.Training.Data;
using Skein.Training.Strategies.Sharded;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Searches for layers by type find those that activation checkpointing has wrapped.</summary>
public sealed class RecomputedLayerTests
{
    private static Strategies.Training Normalized => new()
    {
        Model = static () => nn.Sequential(nn.Linear(20, 16), nn.BatchNorm1d(16), nn.Tanh(), nn.Linear(16, 5)),
        Data = static () => Models.Data(count: 32),
    };

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero3")]
    [Trait("Tier", "Full")]
    public async Task Batch_norm_is_synchronized_afterwards(string kind)
    {
        Strategies.Training recomputed = Normalized with { Fits = [Convert] };
        Strategies.AssertSame(await Normalized.Run(new SingleProcess()), await recomputed.RunRanks(kind));

        static void Convert(nn.Module model, Strategy strategy)
        {
            ActivationCheckpointing.Apply(model);
            SyncBatchNorm.Convert(model, (GroupStrategy)strategy);
            Assert.All(model.children(), static layer => Assert.True(ActivationCheckpointing.Recomputes(layer)));
        }
    }

    [Theory]
    [InlineData(34, 16)]
    [InlineData(8, 2)]
    public async Task Batch_norm_of_one_row_trains_as_without_it(int rows, int batchSize)
    {
        Strategies.Training plain = Normalized with { Data = () => Models.Data(rows), BatchSize = batchSize, Epochs = 1 };
        Strategies.AssertSame((await plain.RunRanks("ddp"))[0], await Recomputed(plain).RunRanks("ddp"));
    }

    [Fact]
    public async Task An_embedding_with_max_norm_is_refused()
    {
        Strategies.Training training = Recomputed(OfTable(static () => nn.Embedding(50, 8, max_norm: 1)));
        var errors = await Assert.ThrowsAsync<AggregateException>(() => training.RunRanks("ddp"));
        Assert.All(errors.InnerExceptions, static error => MessageAssert.Names("'0'…max_norm", error.Message));
    }

    [Fact]
    public async Task A_sparse_embedding_equals_one_process()
    {
        Strategies.Training plain = OfTable(static () => nn.Embedding(50, 8, sparse: true));
        Strategies.AssertSame(await plain.Run(new SingleProcess()), await Recomputed(plain).RunRanks("ddp"));
    }

    [Fact]
    public async Task Tensor_parallelism_divides_the_linear_layers()
    {
        Strategies.Training plain = Normalized with { Model = static () => nn.Sequential(nn.Linear(20, 16), nn.Tanh(), nn.Linear(16, 5)) };
        using nn.Module<Tensor, Tensor> model = plain.Model();
        ActivationCheckpointing.Apply(model);
        TensorParallelPlan plan = TensorParallelPlan.Mlp(model);
        Strategies.Outcome[] ranks = await RankThreads.Run(2, group => Recomputed(plain).Run(new TensorParallel(group, plan)));
        Strategies.AssertSame(await plain.Run(new SingleProcess()), ranks);
    }

    [Fact]
    public void Sharding_units_are_chosen_by_the_layers_types()
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        ActivationCheckpointing.Apply(model);
        IReadOnlyList<UnitPlan> plan = UnitPlan.Of(model, new() { Units = static (_, module) => module is Linear });
        Assert.Equal(["0", "2", "4"], plan.Select(static unit => unit.Name));
    }

    private static Strategies.Training Recomputed(Strategies.Training plain) =>
        plain with { Fits = [static (model, _) => ActivationCheckpointing.Apply(model)] };

    private static Strategies.Training OfTable(Func<Embedding> table) => new()
    {
        Model = () => nn.Sequential(table(), nn.Linear(8, 5)),
        Data = static () => new InMemoryDataset(arange(32) % 15, arange(32) % 5),
        Optimizer = static parameters => optim.SGD(parameters, 0.5),
    };
}
