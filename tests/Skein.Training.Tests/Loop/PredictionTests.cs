using System.Collections.Concurrent;
using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Data;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Inference over ranks against the model's own output.</summary>
public sealed class PredictionTests
{
    private static Trainer Make(nn.Module<Tensor, Tensor> model, Strategy strategy, int batchSize) =>
        new(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy) { Strategy = strategy, BatchSize = batchSize };

    [Theory]
    [InlineData("single", 1)]
    [InlineData("ddp", 3)]
    [InlineData("zero3", 3)]
    [InlineData("pipeline", 2)]
    [InlineData("tensor", 2)]
    [InlineData("mesh tensor", 4)]
    [InlineData("mesh pipeline", 4)]
    [InlineData("gossip", 2)]
    [Trait("Tier", "Full")]
    public async Task Every_rank_has_the_output_of_a_frozen_model_for_all_samples_in_order(string kind, int ranks) =>
        await Half.On(kind, ranks, async strategy =>
        {
            // The last batch of one sample is on one rank only.
            using InMemoryDataset data = Models.Data(count: 33);
            using nn.Module<Tensor, Tensor> model = Models.Mlp(), same = Models.Mlp();
            foreach (var parameter in model.parameters()) parameter.requires_grad = false;
            Trainer trainer = Make(model, strategy, 8);
            using Tensor outputs = await trainer.PredictAsync(data);
            using Tensor again = await trainer.PredictAsync(data.Select(static batch => batch.Features));
            using DisposeScope scope = NewDisposeScope();
            using var noGradient = no_grad();
            Assert.Equal([33, 5], outputs.shape);
            Assert.True(outputs.allclose(same.call(data.Features), 1e-5, 1e-6));
            Assert.True(outputs.equal(again).all().ToBoolean());
            return true;
        });

    [Theory]
    [InlineData("single", 1)]
    [InlineData("ddp", 3)]
    [InlineData("zero3", 3)]
    [InlineData("pipeline", 2)]
    [InlineData("tensor", 2)]
    [InlineData("gossip", 2)]
    [Trait("Tier", "Full")]
    public async Task Evaluation_and_prediction_take_the_micro_batches_of_training(string kind, int ranks) =>
        await Half.On(kind, ranks, static async strategy =>
        {
            // Of the last batch, one of three ranks has a second micro-batch.
            using InMemoryDataset data = Models.Data(count: 31);
            using nn.Module<Tensor, Tensor> model = Models.Mlp(), same = Models.Mlp();
            ConcurrentBag<long> sizes = [];
            Dataset<(Tensor Features, Tensor Labels)> watched = data.Select(batch =>
            {
                sizes.Add(batch.Features.shape[0]);
                return batch;
            });
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 24,
                GradientAccumulation = 4,
            };

            EvaluationReport report = await trainer.EvaluateAsync(watched);
            using Tensor outputs = await trainer.PredictAsync(watched);

            using DisposeScope scope = NewDisposeScope();
            Tensor expected = same.call(data.Features);
            Assert.Equal(24 / 4 / strategy.WorldSize, sizes.Max());
            Assert.Equal(Models.CrossEntropy(expected, data.Labels).ToDouble(), report.Loss, 1e-5);
            Assert.True(outputs.allclose(expected, 1e-5, 1e-6));
            return true;
        });

    [Theory]
    [InlineData(1, 0)]
    [InlineData(3, 0)]
    [InlineData(3, -100)]
    public async Task Rows_of_varying_length_are_padded_to_the_longest(int ranks, long padding) =>
        await RankThreads.Run(ranks, async group =>
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var strategy = new DataParallel(group);
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 3,
                PredictionPadding = padding,
            };
            Dataset<Tensor> data = Dataset.Of((long[])[1, 2, 1, 3, 1], (lengths, _) => nn.utils.rnn.pad_sequence(
                lengths.Select(static length => full(length, length, int64)), batch_first: true, padding_value: padding));
            using Tensor rows = await trainer.PredictAsync(data, static batch => batch);
            Assert.Equal([5, 3], rows.shape);
            Assert.Equal([1, padding, padding, 2, 2, padding, 1, padding, padding, 3, 3, 3, 1, padding, padding], rows.data<long>());
            return true;
        });

    [Fact]
    public Task Large_integers_are_not_rounded() => RankThreads.Run(2, static async group =>
    {
        long[] ids = [(1L << 60) + 1, long.MinValue, -1, long.MaxValue, -(1L << 55) - 1];
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using var strategy = new DataParallel(group);
        Dataset<Tensor> data = Dataset.Of(ids, static (some, _) => tensor(some.ToArray()));
        using Tensor rows = await Make(model, strategy, 4).PredictAsync(data, static batch => batch);
        Assert.Equal(ids, rows.data<long>().ToArray());
        return true;
    });

    [Fact]
    public Task Decoding_to_unequal_lengths_under_stage_3_names_a_remedy_that_works() => RankThreads.Run(2, static async group =>
    {
        using InMemoryDataset data = Models.Data(count: 4);
        using nn.Module<Tensor, Tensor> model = Models.Mlp(), whole = Models.Mlp();
        using var strategy = new ShardedDataParallel(group);
        Trainer trainer = Make(model, strategy, 4);
        strategy.Attach(model);
        using (strategy.GatherParameters())
        {
            using Tensor rows = await trainer.PredictAsync(data, batch => Decode(batch.Features));
            Models.AssertClose([.. whole.call(data.Features).data<float>()], [.. rows.data<float>()], 1e-5, 1e-6);
        }

        var error = await Assert.ThrowsAnyAsync<SkeinException>(() => trainer.PredictAsync(data, batch => Decode(batch.Features)));
        MessageAssert.Names("stage 3…equally often…GatherParameters", error.Message);
        return true;

        Tensor Decode(Tensor features) => Enumerable.Range(0, group.Rank + 1).Select(_ => model.call(features)).ToArray()[^1];
    });

    [Fact]
    public async Task A_function_may_predict_anything_with_a_row_for_each_sample()
    {
        await Half.On("ddp", 3, async strategy =>
        {
            string[] texts = [.. Enumerable.Range(0, 10).Select(static i => new string('a', i))];
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            Trainer trainer = Make(model, strategy, 4);
            Dataset<string[]> data = Dataset.Of(texts, static (rows, _) => rows.ToArray());
            using Tensor lengths = await trainer.PredictAsync(
                data, static rows => tensor(rows.Select(static row => (long)row.Length).ToArray()));
            Assert.Equal(Enumerable.Range(0, 10).Select(static i => (long)i), lengths.data<long>().ToArray());

            // Rank 2 has none of the last batch, and the others rows with other dimensions there.
            var error = await Assert.ThrowsAsync<InvalidOperationException>(() => trainer.PredictAsync(
                data, rows => strategy.Rank == 1 ? zeros(rows.Length, 2, 1) : zeros(rows.Length, 2)));
            Assert.Contains(" 2 ", error.Message, StringComparison.Ordinal);
            return true;
        });
        var refused = await Assert.ThrowsAsync<AggregateException>(() => Half.On("pipeline", 2, async strategy =>
        {
            using InMemoryDataset data = Models.Data();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            return await Make(model, strategy, 8).PredictAsync(data, batch => model.call(batch.Features));
        }));
        Assert.All(refused.InnerExceptions, static error =>
            Assert.Contains(nameof(PipelineParallel), error.Message, StringComparison.Ordinal));
    }
}
