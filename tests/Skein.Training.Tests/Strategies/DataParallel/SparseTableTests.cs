using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Under data parallel, only the rows of a sparse table that a step has used are sent and updated.</summary>
public sealed class SparseTableTests
{
    private const int Rows = 50_000, Width = 8;

    [Theory]
    [InlineData("ddp", 1)]
    [InlineData("overlap", 2)]
    [Trait("Tier", "Full")]
    public async Task Only_used_rows_travel_and_the_model_equals_a_dense_one(string kind, int accumulation)
    {
        Strategies.Training training = Of(static () => new Tables(sparse: true)) with { Accumulation = accumulation };
        Strategies.Outcome dense = await (training with { Model = static () => new Tables(sparse: false) }).Run(new SingleProcess());
        Strategies.AssertSame(dense, await RankThreads.Run(3, async group =>
        {
            Strategies.Outcome outcome = await training.Run(Strategies.Create(kind, group));
            Assert.InRange(group.BytesSent, 1, Rows * Width * sizeof(float) / 10);
            return outcome;
        }));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_table_that_is_also_used_as_a_matrix_on_some_ranks_is_averaged_whole()
    {
        Strategies.Outcome dense = await Of(static () => new Tables(sparse: false) { DecaysAt = 0 }).Run(new SingleProcess());
        Strategies.AssertSame(dense, await Of(static () => new Tables(sparse: true) { DecaysAt = 0 }).RunRanks("ddp", 3));
    }

    [Fact]
    public async Task A_custom_loop_with_plain_SGD_keeps_the_gradient_sparse() => await RankThreads.Run(2, group =>
    {
        using Embedding table = Models.Seeded(1, static () => nn.Embedding(10, 2, sparse: true));
        using var optimizer = optim.SGD(table.parameters(), 1);
        using var strategy = new DataParallel(group);
        strategy.Attach(table, optimizer);
        using DisposeScope scope = NewDisposeScope();
        Tensor before = table.weight!.detach().clone();
        table.call(tensor((long[])[group.Rank, 5, 5])).sum().backward();
        strategy.Step(optimizer);
        Assert.True(table.weight!.grad!.is_sparse);
        Models.AssertClose([0.5f, 0.5f, 0, 0, 0, 2, 0, 0, 0, 0], [.. (before - table.weight!).mean([1]).data<float>()], 1e-5);
        return true;
    });

    // The last batch leaves a rank without a row.
    private static Strategies.Training Of(Func<nn.Module<Tensor, Tensor>> model) => new()
    {
        Model = model,
        Data = static () => new InMemoryDataset(arange(3 * 18).view(18, 3) % 23 * 1000, arange(18) % 3),
        Optimizer = static parameters => optim.SGD(parameters, 0.5),
        MaxGradientNorm = 0.5,
        Epochs = 2,
    };

    private sealed class Tables : nn.Module<Tensor, Tensor>
    {
        private readonly Embedding users;
        private readonly EmbeddingBag words;
        private readonly Linear head = nn.Linear(Width, 3);

        public Tables(bool sparse)
            : base(nameof(Tables))
        {
            users = nn.Embedding(Rows, Width, sparse: sparse);
            words = nn.EmbeddingBag(Rows, Width, sparse: sparse);
            RegisterComponents();
        }

        /// <summary>The user whose samples also depend on the mean of the whole table.</summary>
        public long DecaysAt { get; init; } = -1;

        public override Tensor forward(Tensor input)
        {
            Tensor ids = input.select(1, 0);
            Tensor hidden = users.call(ids) + words.call(input);
            Tensor isDecayed = ids.eq(DecaysAt).unsqueeze(1);
            return head.call(isDecayed.any().ToBoolean() ? hidden + (isDecayed * users.weight!.mean([0])) : hidden);
        }
    }
}
