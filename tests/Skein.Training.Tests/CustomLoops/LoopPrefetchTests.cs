using Skein.TestKit;
using Skein.Training.CustomLoops;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A loop loads its next batch during a step only if the program asks for that.</summary>
/// <remarks>Another test's random numbers would look like the dataset's.</remarks>
[Collection(nameof(RunsAlone))]
public sealed class LoopPrefetchTests : IDisposable
{
    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    [Trait("Tier", "Full")]
    public async Task A_prefetching_loop_trains_like_the_plain_one(int ranks)
    {
        using Sequential plain = CreateModel();
        using SGD ofPlain = optim.SGD(plain.parameters(), 0.05);
        for (int epoch = 0; epoch < 2; epoch++)
        {
            foreach (IList<Tensor> batch in CreateLoader()) StepAlone(Loss(plain, batch), ofPlain);
        }

        float[][] values = await kit.RunAsync(ranks, Train);

        Assert.All(values, actual => AssertClose(ValuesOf(plain), actual));

        static float[] Train(DistributedLoopOptions options)
        {
            using Sequential model = CreateModel();
            using SGD optimizer = optim.SGD(model.parameters(), 0.05);
            using DistributedLoop loop = CreatePrefetchingLoop(model, optimizer, options);
            IterableDataLoader loader = utils.data.DataLoader(new Rows(), BatchSize, shuffle: false);
            foreach (int epoch in loop.Epochs(2))
            {
                foreach (IList<Tensor> batch in loop.Batches(loader)) StepAlone(Loss(model, batch), optimizer);
            }

            return ValuesOf(model);
        }
    }

    [Fact]
    public async Task The_second_batch_is_loaded_during_the_first_step()
    {
        using var secondBatch = new ManualResetEventSlim();

        bool[] overlaps = await kit.RunAsync(1, Train);

        Assert.Equal([true], overlaps);

        bool Train(DistributedLoopOptions options)
        {
            using Sequential model = CreateModel();
            using DistributedLoop loop = CreatePrefetchingLoop(model, optim.SGD(model.parameters(), 0.05), options);
            var rows = new Rows(index =>
            {
                if (index == BatchSize) secondBatch.Set();
            });
            bool overlaps = true;
            foreach (IList<Tensor> batch in loop.Batches(utils.data.DataLoader(rows, BatchSize, shuffle: false)))
            {
                loop.Step(Loss(model, batch));
                overlaps &= secondBatch.Wait(TimeSpan.FromSeconds(30));
            }

            return overlaps;
        }
    }

    // Only then may a collate function reuse a buffer, or an event change the dataset.
    [Fact]
    public async Task By_default_even_a_slow_dataset_is_loaded_by_the_loops_thread()
    {
        int[] foreignLoads = await kit.RunAsync(1, Train);

        Assert.Equal([0], foreignLoads);

        static int Train(DistributedLoopOptions options)
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            int foreignLoads = 0;
            foreach (IList<Tensor> batch in loop.Batches(utils.data.DataLoader(new SlowRows(), BatchSize, shuffle: false)))
            {
                loop.Step(Loss(model, batch));
                if (batch[2][0].item<int>() != Environment.CurrentManagedThreadId) foreignLoads++;
            }

            return foreignLoads;
        }
    }

    [Fact]
    public void A_dataset_that_draws_from_torchs_generator_is_not_loaded_ahead()
    {
        List<long> loaded = [];
        using var prefetcher = new BatchPrefetcher<Tensor>(Load, CPU);

        prefetcher.Load([0]);
        prefetcher.Prefetch([1]);
        prefetcher.Load([2]);

        Assert.Equal([0, 2], loaded);

        IEnumerator<Tensor> Load(long[] indices)
        {
            loaded.AddRange(indices);
            return new List<Tensor> { randn(1) }.GetEnumerator();
        }
    }

    [Fact]
    public async Task A_dataset_that_augments_only_late_samples_is_loaded_by_the_loops_thread()
    {
        int[] foreignLoads = await kit.RunAsync(1, Train);

        Assert.Equal([0], foreignLoads);
        Assert.Contains(kit.Warnings, static line => line.Contains("no effect on the loader of LateNoise", StringComparison.Ordinal));

        static int Train(DistributedLoopOptions options)
        {
            using Sequential model = CreateModel();
            using DistributedLoop loop = CreatePrefetchingLoop(model, optim.SGD(model.parameters(), 0.05), options);
            int foreignLoads = 0;
            foreach (IList<Tensor> batch in loop.Batches(utils.data.DataLoader(new LateNoise(), BatchSize, shuffle: false)))
            {
                loop.Step(Loss(model, batch));
                if (batch[2][0].item<int>() != Environment.CurrentManagedThreadId) foreignLoads++;
            }

            return foreignLoads;
        }
    }

    [Fact]
    public void A_prefetched_batch_is_loaded_without_gradients_under_no_grad()
    {
        using var prefetcher = new BatchPrefetcher<bool>(Load, CPU);
        using IDisposable evaluation = no_grad();

        prefetcher.Load([0]);
        prefetcher.Prefetch([1]);

        Assert.False(prefetcher.Load([1]).Current);

        static IEnumerator<bool> Load(long[] indices) => HoldOne(is_grad_enabled());
    }

    private static IEnumerator<T> HoldOne<T>(T batch)
    {
        IEnumerator<T> owner = Enumerable.Repeat(batch, 1).GetEnumerator();
        owner.MoveNext();
        return owner;
    }

    private static DistributedLoop CreatePrefetchingLoop(Sequential model, SGD optimizer, DistributedLoopOptions options) =>
        new(model, optimizer, null, options with { Prefetch = true });

    /// <summary>The samples of <see cref="LoopKit.CreateLoader"/>.</summary>
    private sealed class Rows(Action<long>? onLoad = null) : utils.data.IterableDataset
    {
        public override long Count => Samples;

        public override IList<Tensor> GetTensor(long index)
        {
            onLoad?.Invoke(index);
            return [Features[index], Labels[index]];
        }
    }

    /// <summary>Has the delay of a disk. The third column is the thread that has loaded a sample.</summary>
    private sealed class SlowRows : utils.data.IterableDataset
    {
        public override long Count => Samples;

        public override IList<Tensor> GetTensor(long index)
        {
            Thread.Sleep(1);
            return [Features[index], Labels[index], tensor(Environment.CurrentManagedThreadId)];
        }
    }

    /// <summary>Adds noise to the last sample only. The third column is the thread that has loaded a sample.</summary>
    private sealed class LateNoise : utils.data.IterableDataset
    {
        public override long Count => Samples;

        public override IList<Tensor> GetTensor(long index)
        {
            Tensor row = Features[index];
            return [index == Samples - 1 ? row + randn_like(row) : row, Labels[index], tensor(Environment.CurrentManagedThreadId)];
        }
    }
}
