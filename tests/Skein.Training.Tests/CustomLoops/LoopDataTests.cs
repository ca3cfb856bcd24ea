using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>The ranks of a <see cref="DistributedLoop"/> split the same data, or the program is stopped.</summary>
public sealed class LoopDataTests : IDisposable
{
    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData("linq")]
    [InlineData("iterator")]
    public async Task A_shuffling_loader_behind_another_sequence_has_one_order_on_all_ranks(string wrapper)
    {
        long[][] ranks = await kit.RunAsync(3, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            var loader = utils.data.DataLoader(utils.data.TensorDataset(Features, Labels, arange(Samples)), 5, shuffle: true);
            List<long> order = [];
            foreach (int epoch in loop.Epochs(2))
            {
                foreach (Tensor[] batch in loop.Batches(wrapper == "linq" ? loader.Select(static parts => parts.ToArray()) : Read()))
                {
                    loop.Step(Loss(model, batch));
                    order.AddRange(loop.Gather(batch[2]).data<long>());
                }
            }

            return order.ToArray();

            IEnumerable<Tensor[]> Read()
            {
                foreach (IList<Tensor> parts in loader) yield return [.. parts];
            }
        });

        Assert.All(ranks[0].Chunk(Samples), static epoch => Assert.Equal(Enumerable.Sequence(0L, Samples - 1, 1), epoch.Order()));
        Assert.NotEqual(ranks[0][..Samples], ranks[0][Samples..]);
    }

    [Fact]
    public async Task Data_that_differs_between_the_ranks_is_refused()
    {
        string[] errors = await kit.RunAsync(2, options =>
            Assert.Throws<InvalidDataException>(() => Train(options, () => options.Group!.Rank)).Message);

        Assert.All(errors, static error => Assert.Contains("manual_seed", error));
    }

    [Fact]
    public async Task An_augmentation_that_differs_between_the_ranks_trains()
    {
        await kit.RunAsync(2, options =>
        {
            var noise = new Random(options.Group!.Rank);
            return Train(options, noise.NextSingle);
        });

        Assert.Contains("repeated exactly", Assert.Single(kit.Warnings));
    }

    private static int Train(DistributedLoopOptions options, Func<float> readOffset)
    {
        using Sequential model = CreateModel();
        using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
        var loader = utils.data.DataLoader(new Shifted(readOffset), BatchSize);
        foreach (Dictionary<string, Tensor> batch in loop.Batches(loader)) loop.Step(model.call(batch["x"]).mean());
        return 0;
    }

    private sealed class Shifted(Func<float> readOffset) : utils.data.Dataset
    {
        public override long Count => Samples;

        public override Dictionary<string, Tensor> GetTensor(long index) => new() { ["x"] = Features[index] + readOffset() };
    }
}
