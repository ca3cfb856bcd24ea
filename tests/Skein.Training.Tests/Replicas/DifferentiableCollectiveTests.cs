using Skein.Collectives;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Losses that look at the rows of all ranks, against plain TorchSharp on whole batches.</summary>
public sealed class DifferentiableCollectiveTests
{
    private const int Batch = 6, Epochs = 2;
    private const double Rate = 0.1;

    /// <summary>Computes a mean loss, over the ranks of a group or, without one, in plain TorchSharp.</summary>
    private delegate Tensor Loss(Towers model, Tensor rows, ProcessGroup? group);

    public static TheoryData<string> Kinds => Strategies.Cases(Strategies.Exact.Except(["pipeline"]));

    [Theory]
    [MemberData(nameof(Kinds))]
    [Trait("Tier", "Full")]
    public Task AllGather_carries_gradients(string kind) => CompareAsync(kind, 12, static (model, rows, group) =>
    {
        (Tensor queries, Tensor documents) = model.call(rows);
        Tensor all = group?.AllGather(documents).flatten(0, 1) ?? documents;
        return nn.functional.cross_entropy(queries.matmul(all.t()), arange(rows.shape[0]) + ((group?.Rank ?? 0) * rows.shape[0]));
    });

    [Theory]
    [MemberData(nameof(Kinds))]
    [Trait("Tier", "Full")]
    public async Task Batch_Dice_equals_one_process_with_any_last_batch(string kind)
    {
        foreach (int count in (int[])[2, 7, 10]) await CompareAsync(kind, count, Dice);
    }

    [Theory]
    [InlineData(ReduceOperation.Max)]
    [InlineData(ReduceOperation.Min)]
    public Task Extremes_carry_gradients_too(ReduceOperation operation) => CompareAsync("ddp", 8, (model, rows, group) =>
    {
        Tensor queries = model.call(rows).Queries;
        Tensor extremes = (operation == ReduceOperation.Max ? queries.amax(0) : queries.amin(0)).clone();
        group?.AllReduce(extremes, operation);
        return (queries - extremes).square().mean();
    });

    [Fact]
    public async Task An_output_loss_may_reduce_where_only_some_ranks_look_for_a_threshold()
    {
        Strategies.Outcome single = await Binary(null).Run(new SingleProcess());
        Strategies.AssertSame(single, await RankThreads.Run(3, group => Binary(group).Run(new DataParallel(group))));

        static Strategies.Training Binary(ProcessGroup? group) => new()
        {
            Model = static () => nn.Sequential(nn.Linear(20, 1), nn.Sigmoid()),
            Data = static () => Models.Data(count: 2, classes: 2),
            Loss = (output, labels) => DiceOf(output.flatten(), labels.to(float32), group),
        };
    }

    [Theory]
    [MemberData(nameof(Kinds))]
    [Trait("Tier", "Full")]
    public async Task Negatives_from_all_ranks_equal_one_process_with_any_last_batch(string kind)
    {
        foreach (int count in (int[])[2, 8, 10]) await CompareAsync(kind, count, Contrastive);
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("overlap")]
    [InlineData("zero3")]
    [Trait("Tier", "Full")]
    public async Task A_custom_loop_equals_one_process_when_a_rank_has_no_row(string kind)
    {
        using Tensor rows = Rows(8);
        foreach (Loss loss in (Loss[])[Contrastive, Dice])
        {
            float[] expected = TrainPlain(rows, loss).Parameters;
            await RankThreads.Run(3, group =>
            {
                using Towers model = Models.Seeded(1, static () => new Towers());
                using var optimizer = optim.SGD(model.parameters(), Rate);
                using Strategy strategy = Strategies.Create(kind, group);
                strategy.Attach(model, optimizer);
                for (int step = 0; step < 2 * Epochs; step++)
                {
                    using DisposeScope scope = NewDisposeScope();
                    Tensor own = strategy.PartOf(rows.split(Batch)[step % 2]);
                    optimizer.zero_grad();
                    (loss(model, own, group) * own.shape[0]).backward();
                    strategy.Step(optimizer, weight: own.shape[0]);
                }

                Models.AssertClose(expected, Models.Parameters(strategy, model), 1e-4, 1e-5);
                return true;
            });
        }
    }

    [Fact]
    public Task Buckets_wait_for_a_gather_although_the_ranks_complete_them_at_different_times() =>
        CompareAsync("overlap", 12, static (model, rows, group) =>
        {
            // The queries' backward pass comes first, and only rank 0 has one.
            Tensor documents = model.Documents.call(rows);
            Tensor all = group?.AllGatherRows(documents) ?? documents;
            if (group is { Rank: > 0 }) return all.square().mean();
            return all.square().mean() + (model.Queries.call(rows[..2]).square().sum() / rows.shape[0]);
        });

    [Fact]
    public async Task Micro_batches_gather_their_own_rows_and_no_dummy()
    {
        using Tensor rows = Rows(4);
        long[][] gathered = await RankThreads.Run(3, async group =>
        {
            using var data = new InMemoryDataset(rows.clone(), zeros(4));
            using Towers model = Models.Seeded(1, static () => new Towers());
            using var optimizer = optim.SGD(model.parameters(), Rate);
            using var strategy = new DataParallel(group);
            var counts = new List<long>();
            var trainer = new Trainer<(Tensor Features, Tensor Labels)>(model, optimizer, batch =>
            {
                Tensor all = group.AllGatherRows(model.call(batch.Features).Documents);
                counts.Add(all.shape[0]);
                return all.square().mean();
            })
            {
                Strategy = strategy,
                GradientAccumulation = 2,
            };
            await trainer.FitAsync(data);
            return counts.ToArray();
        });
        Assert.All(gathered, static counts => Assert.Equal([3, 1], counts));
    }

    [Theory]
    [InlineData(2, true)]
    [InlineData(2, false)]
    [InlineData(4, true)]
    [InlineData(4, false)]
    public async Task AllGather_of_unequal_batches_names_the_remedy(int count, bool hasGradient)
    {
        var errors = await Assert.ThrowsAsync<AggregateException>(() => CompareAsync("ddp", count, (model, rows, group) =>
        {
            (Tensor queries, Tensor documents) = model.call(rows);
            Tensor keys = hasGradient ? documents : documents.detach();
            return queries.mean() * (group?.AllGather(keys) ?? keys).mean();
        }));
        Assert.Equal(3, errors.InnerExceptions.Count(static error => error.Message.Contains("AllGatherRows", StringComparison.Ordinal)));
    }

    private static Tensor Contrastive(Towers model, Tensor rows, ProcessGroup? group)
    {
        (Tensor queries, Tensor documents) = model.call(rows);
        long first = 0;
        Tensor all = group?.AllGatherRows(documents, out first) ?? documents;
        return nn.functional.cross_entropy(queries.matmul(all.t()), arange(rows.shape[0]) + first);
    }

    private static Tensor Dice(Towers model, Tensor rows, ProcessGroup? group)
    {
        (Tensor queries, Tensor documents) = model.call(rows);
        return DiceOf((queries + documents).sigmoid(), rows.narrow(1, 0, 4).gt(0).to(float32), group);
    }

    private static Tensor DiceOf(Tensor predicted, Tensor truth, ProcessGroup? group)
    {
        Tensor sums = stack([(predicted * truth).sum(), predicted.sum() + truth.sum()]);
        group?.AllReduce(sums);
        return 1 - (2 * sums[0] / sums[1]);
    }

    private static async Task CompareAsync(string kind, int count, Loss loss)
    {
        using Tensor rows = Rows(count);
        (float[] expected, double evaluation) = TrainPlain(rows, loss);
        await RankThreads.Run(3, async group =>
        {
            using var data = new InMemoryDataset(rows.clone(), zeros(count));
            using Towers model = Models.Seeded(1, static () => new Towers());
            using var optimizer = optim.SGD(model.parameters(), Rate);
            using Strategy strategy = Strategies.Create(kind, group);
            var trainer = new Trainer<(Tensor Features, Tensor Labels)>(model, optimizer, batch => loss(model, batch.Features, group))
            {
                Strategy = strategy,
                BatchSize = Batch,
                Shuffle = false,
            };
            await trainer.FitAsync(data, Epochs);
            EvaluationReport report = await trainer.EvaluateAsync(data);
            Models.AssertClose(expected, Models.Parameters(strategy, model), 1e-4, 1e-5);
            Assert.Equal(evaluation, report.Loss, 1e-4);
            return true;
        });
    }

    private static (float[] Parameters, double Loss) TrainPlain(Tensor rows, Loss loss)
    {
        using DisposeScope scope = NewDisposeScope();
        using Towers model = Models.Seeded(1, static () => new Towers());
        using var optimizer = optim.SGD(model.parameters(), Rate);
        Tensor[] batches = rows.split(Batch);
        foreach (Tensor batch in Enumerable.Repeat(batches, Epochs).SelectMany(static epoch => epoch))
        {
            optimizer.zero_grad();
            loss(model, batch, null).backward();
            optimizer.step();
        }

        return (Models.Parameters(model), batches.Sum(batch => loss(model, batch, null).ToDouble() * batch.shape[0]) / rows.shape[0]);
    }

    private static Tensor Rows(int count) => Models.Seeded(2, () => randn(count, 8));

    private sealed class Towers : nn.Module<Tensor, (Tensor Queries, Tensor Documents)>
    {
        private readonly Sequential documents = nn.Sequential(nn.Linear(8, 16), nn.Tanh(), nn.Linear(16, 4));
        private readonly Sequential queries = nn.Sequential(nn.Linear(8, 16), nn.Tanh(), nn.Linear(16, 4));

        public Towers()
            : base(nameof(Towers)) => RegisterComponents();

        public Sequential Documents => documents;

        public Sequential Queries => queries;

        public override (Tensor Queries, Tensor Documents) forward(Tensor input) => (queries.call(input), documents.call(input.flip(1)));
    }
}
