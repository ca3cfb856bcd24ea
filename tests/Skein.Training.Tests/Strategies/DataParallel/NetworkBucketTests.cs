using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.Training.Compression;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>What data parallelism does only across hosts: several buckets at a time, and only the used rows of embedding tables.</summary>
public sealed class NetworkBucketTests
{
    private const int Ranks = 3, Rows = 1 << 16, Width = 16, TableBytes = Rows * Width * sizeof(float);

    private static readonly ProcessGroupOptions Network = RankThreads.Defaults with
    {
        Transport = TransportKind.Tcp,
        Emulation = new NetworkEmulation(1e10, TimeSpan.Zero),
    };

    [Theory]
    [InlineData(null)]
    [InlineData("int8")]
    [Trait("Tier", "Full")]
    public async Task Buckets_on_several_lanes_give_the_bits_and_the_traffic_of_one_lane(string? compression)
    {
        var training = new Strategies.Training { Model = static () => Models.Mlp(), Data = static () => Models.Data(98) };
        var options = new DataParallelOptions
        {
            Overlap = true,
            BucketBytes = 64,
            FirstBucketBytes = 64,
            Compression = compression is null ? null : new() { Rules = new(CompressionSpec.Parse(compression)) },
        };

        (Strategies.Outcome Outcome, long Bytes)[] several = await RankThreads.Run(Ranks, null, Train, Network);
        (Strategies.Outcome Outcome, long Bytes)[] one = await RankThreads.Run(Ranks, null, Train, Network with { Emulation = null });

        Assert.All(several, rank => Assert.Equal(one[0].Outcome.State, rank.Outcome.State));
        // Each further lane opens with a barrier.
        Assert.InRange(several[0].Bytes - one[0].Bytes, 1, 1000);

        async Task<(Strategies.Outcome, long)> Train(ProcessGroup group) =>
            (await training.Run(new DataParallel(group, options)), group.BytesSent);
    }

    [Theory]
    [InlineData(TableUse.Lookup, 0.05, Traits = ["Duration", "Long"])]
    [InlineData(TableUse.LookupOnOneRank, 0.05)]
    [InlineData(TableUse.Never, 0.05, Traits = ["Duration", "Long"])]
    [InlineData(TableUse.AlsoAsMatrix, 1.5)]
    [Trait("Tier", "Full")]
    public async Task A_large_table_trains_as_in_plain_TorchSharp_and_sends_only_its_used_rows(TableUse use, double maxTablesPerStep)
    {
        const int steps = 3;
        float[] expected = Train(use, steps, [.. Enumerable.Range(0, Ranks)], static _ => static optimizer => optimizer.step());

        (float[] Weights, long Bytes)[] ranks = await RankThreads.Run(Ranks, null, group =>
        {
            using var strategy = new DataParallel(group);
            long before = 0;
            float[] weights = Train(use, steps, [group.Rank], model =>
            {
                strategy.Attach(model);
                before = group.BytesSent;
                return optimizer => strategy.Step(optimizer);
            });
            return Task.FromResult((weights, group.BytesSent - before));
        }, Network);

        Models.AssertClose(expected, ranks[0].Weights, 1e-5, 1e-6);
        Assert.All(ranks, rank => Assert.True(ranks[0].Weights.AsSpan().SequenceEqual(rank.Weights)));
        Assert.InRange(ranks[0].Bytes, 1, maxTablesPerStep * TableBytes * steps);
    }

    [Fact]
    public async Task With_compression_a_NaN_in_one_ranks_table_skips_the_step_on_all()
    {
        var options = new DataParallelOptions { SendsUsedRows = true, Compression = new() { Rules = new(CompressionSpec.Parse("int8")) } };
        (long Skipped, bool IsUnchanged)[] ranks = await RankThreads.Run(Ranks, null, group =>
        {
            using DisposeScope scope = NewDisposeScope();
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.1);
            using var strategy = new DataParallel(group, options);
            strategy.Attach(model);
            Tensor table = model.parameters().First();
            Tensor before = table.clone();
            model.call(tensor([(long)group.Rank])).sum().backward();
            if (group.Rank == 1) table.grad![7].fill_(float.NaN);
            strategy.Step(optimizer);
            return Task.FromResult((strategy.SkippedSteps, before.equal(table).all().item<bool>()));
        }, Network);

        Assert.All(ranks, static rank => Assert.Equal((1, true), rank));
    }

    [Fact]
    public Task A_large_table_with_sparse_gradients_is_averaged_once_and_stays_sparse() => RankThreads.Run(Ranks, null, static group =>
    {
        using DisposeScope scope = NewDisposeScope();
        using Embedding table = Models.Seeded(1, static () => nn.Embedding(Rows, Width, sparse: true));
        using var optimizer = optim.SGD(table.parameters(), 1);
        using var strategy = new DataParallel(group, new() { SendsUsedRows = true });
        strategy.Attach(table, optimizer);
        table.call(tensor([(long)group.Rank])).sum().backward();
        strategy.Step(optimizer);
        Tensor gradient = table.weight!.grad!;
        Assert.True(gradient.is_sparse);
        Models.AssertClose([1f / Ranks, 1f / Ranks, 1f / Ranks, 0], [.. gradient.to_dense().mean([1])[..4].data<float>()], 1e-5);
        return Task.FromResult(0);
    }, Network);

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero3")]
    public async Task A_table_that_renormalizes_its_rows_is_refused_by_name_and_keeps_its_values(string kind)
    {
        await RankThreads.Run(2, group =>
        {
            using DisposeScope scope = NewDisposeScope();
            using Sequential model = nn.Sequential(("plain", nn.Embedding(4, 2)), ("bounded", nn.Embedding(4, 2, max_norm: 1)));
            float[] before = [.. model.parameters().SelectMany(static weight => weight.detach().data<float>().ToArray())];
            using Strategy strategy = Strategies.Create(kind, group);

            Assert.Contains("'bounded' has max_norm", Assert.Throws<NotSupportedException>(() => strategy.Attach(model)).Message);
            Assert.Equal(before, model.parameters().SelectMany(static weight => weight.detach().data<float>().ToArray()));
            return 0;
        });
    }

    public enum TableUse
    {
        Lookup,
        LookupOnOneRank,
        Never,
        AlsoAsMatrix,
    }

    private static Sequential CreateModel() => Models.Seeded(1, static () => nn.Sequential(nn.Embedding(Rows, Width), nn.Linear(Width, 1)));

    // Weight decay tells a gradient of zero from none.
    private static float[] Train(TableUse use, int steps, int[] shares, Func<nn.Module, Action<optim.Optimizer>> prepare)
    {
        using DisposeScope scope = NewDisposeScope();
        using Sequential model = CreateModel();
        using var optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.9, weight_decay: 0.01);
        Action<optim.Optimizer> update = prepare(model);
        for (int step = 0; step < steps; step++)
        {
            optimizer.zero_grad();
            foreach (int share in shares) (ComputeLoss(model, use, share, step) / shares.Length).backward();
            update(optimizer);
        }

        return [.. model.parameters().SelectMany(static parameter => parameter.detach().data<float>().ToArray())];
    }

    private static Tensor ComputeLoss(Sequential model, TableUse use, int share, int step)
    {
        bool looksUp = use != TableUse.Never && (use != TableUse.LookupOnOneRank || share == 1);
        if (!looksUp) return model.children().OfType<Linear>().Single().call(ones(2, Width)).square().mean();
        Tensor loss = model.call(tensor([5L, Rows - 1, (100 * share) + step])).square().mean();
        return use == TableUse.AlsoAsMatrix ? loss + (100 * model.parameters().First().square().mean()) : loss;
    }
}
