using Skein.Training.Data;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A data loader's sampler, and weighted sampling.</summary>
public sealed class SamplerTests
{
    private const int Count = 40;

    [Fact]
    public async Task Only_the_rows_of_a_loaders_sampler_are_trained_on()
    {
        long[] chosen = [31, 4, 17, 4, 9, 22];
        using var loader = utils.data.DataLoader(new Rows(), 10, chosen);
        Dataset<Tensor> data = Dataset.Of(loader).Select(static batch => batch["row"]);
        Assert.Equal(chosen, data.Gather([0, 1, 2, 3, 4, 5], CPU).data<long>());
        Assert.Equal(chosen.Order(), (await TrainAsync(_ => data, ranks: 2)).SelectMany(static batch => batch).Order());
    }

    [Fact]
    public void A_sampler_that_shuffles_gives_the_same_dataset_on_every_rank()
    {
        using var loader = utils.data.DataLoader(new Rows(), 10, Drawn(static pass => pass % 2 == 0 ? [7, 3, 5] : [5, 7, 3]));
        Assert.Equal([3, 5, 7], Dataset.Of(loader).Gather([0, 1, 2], CPU)["row"].data<long>());
    }

    [Fact]
    public void A_sampler_that_draws_other_rows_each_time_is_refused()
    {
        using var loader = utils.data.DataLoader(new Rows(), 10, Drawn(static pass => [pass, 20]));
        Assert.Matches("sampler.*Weighted", Assert.Throws<NotSupportedException>(() => Dataset.Of(loader)).Message);
    }

    [Fact]
    public async Task Ranks_with_different_samplers_are_refused()
    {
        var errors = await Assert.ThrowsAsync<AggregateException>(() => TrainAsync(
            static rank => Dataset.Of(utils.data.DataLoader(new Rows(), 10, (long[])[rank, 5])).Select(static batch => batch["row"]), 2));
        Assert.All(errors.InnerExceptions, static error => Assert.Contains("sampler", error.Message, StringComparison.Ordinal));
    }

    [Fact]
    public async Task Weighted_batches_follow_the_weights_on_any_number_of_ranks_and_after_a_resume()
    {
        // Row 0 has half of all weight, and the odd rows have none.
        Dataset<Tensor> data = Numbers().Weighted([.. Enumerable.Range(0, Count).Select(static row => row == 0 ? 19.0 : 1 - (row % 2))]);
        long[][] batches = await TrainAsync(_ => data, ranks: 1, epochs: 10);
        long[] rows = [.. batches.SelectMany(static batch => batch)];
        Assert.Equal(10 * Count, rows.Length);
        Assert.All(rows, static row => Assert.Equal(0, row % 2));
        Assert.InRange(rows.Count(static row => row == 0), 160, 240);
        Assert.NotEqual(rows[..Count].Order(), rows[Count..(2 * Count)].Order());
        Assert.Equal(batches, await TrainAsync(_ => data, ranks: 3, epochs: 10));
        Assert.Equal(batches[6..10], await TrainAsync(_ => data, ranks: 2, start: TrainingPosition.After(6, Count, 10)));
    }

    [Fact]
    public async Task A_subset_of_weighted_data_draws_only_its_own_rows()
    {
        Dataset<Tensor> data = Numbers().Weighted([.. Enumerable.Range(0, Count).Select(static row => row == 2 ? 0.0 : 1)])
            .Select(static rows => rows + 100).Subset([1, 2, 3]);
        Assert.Equal([101, 103], (await TrainAsync(_ => data, 1, epochs: 10)).SelectMany(static batch => batch).Distinct().Order());
    }

    [Theory]
    [InlineData(Count - 1, 1)]
    [InlineData(Count, 0)]
    [InlineData(Count, -1)]
    [InlineData(Count, double.NaN)]
    public void Weights_that_give_no_distribution_are_refused(int count, double weight) =>
        Assert.Throws<ArgumentException>(() => Numbers().Weighted([.. Enumerable.Repeat(weight, count)]));

    private static Dataset<Tensor> Numbers() =>
        Dataset.Of(Enumerable.Range(0, Count).Select(static row => (long)row).ToArray(), static (rows, _) => tensor(rows.ToArray()));

    /// <summary>Returns the rows of each global batch.</summary>
    private static async Task<long[][]> TrainAsync(
        Func<int, Dataset<Tensor>> dataOf, int ranks, int epochs = 1, TrainingPosition start = default)
    {
        List<long[]>[] seen = await RankThreads.Run(ranks, async group =>
        {
            using Linear model = nn.Linear(1, 1);
            using var optimizer = optim.SGD(model.parameters(), 0.001);
            using var strategy = new DataParallel(group);
            var batches = new List<long[]>();
            var trainer = new Trainer<Tensor>(model, optimizer, rows =>
            {
                batches.Add([.. rows.data<long>()]);
                return model.call(rows.to(float32).unsqueeze(1)).mean();
            })
            {
                Strategy = strategy,
                BatchSize = 10,
                Position = start,
            };
            await trainer.FitAsync(dataOf(group.Rank), epochs);
            return batches;
        });
        return [.. seen[0].Select((_, step) => seen.SelectMany(rank => rank[step]).ToArray())];
    }

    private static IEnumerable<long> Drawn(Func<int, long[]> draw)
    {
        int passes = 0;
        return Enumerable.Range(0, 1).SelectMany(_ => draw(passes++));
    }

    private sealed class Rows : utils.data.Dataset
    {
        public override long Count => SamplerTests.Count;

        public override Dictionary<string, Tensor> GetTensor(long index) => new() { ["row"] = tensor(index) };
    }
}
