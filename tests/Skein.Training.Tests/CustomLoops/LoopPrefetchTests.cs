using System.Reflection;
using Skein.TestKit;
using Skein.Training.CustomLoops;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A loop loads its next batch during a step, unless the program could notice.</summary>
/// <remarks>Another test's random numbers would look like the dataset's.</remarks>
[Collection(nameof(RunsAlone))]
public sealed class LoopPrefetchTests : IDisposable
{
    private readonly LoopKit kit = new();

    public static TheoryData<string> DependentNames =>
        [.. typeof(DependentPrograms).GetMethods(BindingFlags.Public | BindingFlags.Static).Select(static method => method.Name)];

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
            using var loop = new DistributedLoop(model, optimizer, null, options);
            IterableDataLoader loader = utils.data.DataLoader(new SlowRows(Features), BatchSize, shuffle: false);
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
        AppContext.SetData(nameof(SlowRows), secondBatch);

        bool[] overlaps = await kit.RunAsync(1, Train);

        AppContext.SetData(nameof(SlowRows), null);
        Assert.Equal([true], overlaps);

        static bool Train(DistributedLoopOptions options)
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            bool overlaps = true;
            foreach (IList<Tensor> batch in loop.Batches(utils.data.DataLoader(new SlowRows(Features), BatchSize, shuffle: false)))
            {
                loop.Step(Loss(model, batch));
                overlaps &= ((ManualResetEventSlim)AppContext.GetData(nameof(SlowRows))!).Wait(TimeSpan.FromSeconds(30));
            }

            return overlaps;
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
            SlowRows.Wait();
            loaded.AddRange(indices);
            return new List<Tensor> { randn(1) }.GetEnumerator();
        }
    }

    [Fact]
    public async Task A_dataset_that_augments_only_late_samples_is_loaded_by_the_loops_thread()
    {
        int[] foreignLoads = await kit.RunAsync(1, Train);

        Assert.Equal([0], foreignLoads);

        static int Train(DistributedLoopOptions options)
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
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

        static IEnumerator<bool> Load(long[] indices)
        {
            SlowRows.Wait();
            return HoldOne(is_grad_enabled());
        }
    }

    [Theory]
    [MemberData(nameof(DependentNames))]
    public void A_body_that_shares_state_with_its_dataset_is_not_overlapped(string name) =>
        Assert.Empty(FindIndependent(typeof(DependentPrograms).GetMethod(name)!));

    [Fact]
    public void A_body_may_read_its_loaders_size_and_device()
    {
        Assert.Single(FindIndependent(((Action)Train).Method));
        Assert.Single(FindIndependent(((Action)TrainThroughHelper).Method));

        static void TrainThroughHelper() => DependentPrograms.Train(new SlowRows(Features), static () => { });

        static void Train()
        {
            var (model, optimizer, loop) = ProgramParts.SetUp();
            var device = new Device("cpu");
            IterableDataLoader loader = utils.data.DataLoader(new SlowRows(Features), BatchSize, device: device);
            foreach (IList<Tensor> batch in loop.Batches(loader))
            {
                StepAlone(model.call(batch[0].to(device)).relu_().mean(), optimizer, maxNorm: 1);
                Console.WriteLine($"{loader.Count} {loader.dataset.Count} {batch.Sum(static column => column.numel())}");
            }
        }
    }

    private static IEnumerator<T> HoldOne<T>(T batch)
    {
        IEnumerator<T> owner = Enumerable.Repeat(batch, 1).GetEnumerator();
        owner.MoveNext();
        return owner;
    }

    private static HashSet<LoopCall> FindIndependent(MethodInfo program) =>
        ProgramReview.Read([program], [], isRestorable: false, isDistributed: false).IndependentLoaders;

    /// <summary>The samples of <see cref="LoopKit.CreateLoader"/>, with the delay of a disk.</summary>
    private sealed class SlowRows(Tensor rows, object? helper = null) : utils.data.IterableDataset
    {
        public static double Noise { get; set; }

        public double Scale { get; set; } = 1;

        public override long Count => Samples;

        public static void Wait() => Thread.Sleep(2);

        public override IList<Tensor> GetTensor(long index)
        {
            Wait();
            GC.KeepAlive(helper);
            if (index == BatchSize) (AppContext.GetData(nameof(SlowRows)) as ManualResetEventSlim)?.Set();
            return [(rows[index] * Scale) + Noise, Labels[index]];
        }
    }

    /// <summary>Adds noise to the last sample only. The third column is the thread that has loaded a sample.</summary>
    private sealed class LateNoise : utils.data.IterableDataset
    {
        public override long Count => Samples;

        public override IList<Tensor> GetTensor(long index)
        {
            SlowRows.Wait();
            Tensor row = Features[index];
            return [index == Samples - 1 ? row + randn_like(row) : row, Labels[index], tensor(Environment.CurrentManagedThreadId)];
        }
    }

    private static class DependentPrograms
    {
        public static void Sets_a_property_of_the_dataset()
        {
            var dataset = new SlowRows(Features);
            Train(dataset, () => dataset.Scale *= 0.9);
        }

        public static void Sets_a_static_field() => Train(new SlowRows(Features), static () => SlowRows.Noise += 0.1);

        public static void Changes_a_tensor_of_which_the_dataset_has_a_view()
        {
            Tensor rows = Features;
            Train(new SlowRows(rows[..20]), () => rows.mul_(0.9));
        }

        public static void Changes_a_list_of_the_dataset()
        {
            List<int> hard = [1, 2];
            Train(new SlowRows(Features, hard), () => hard.RemoveAt(0));
        }

        public static void Changes_a_variable_that_a_transform_reads()
        {
            int size = 1;
            Train(new SlowRows(Features, () => size), () => size++);
        }

        public static void Reads_the_dataset_through_another_loader()
        {
            var dataset = new SlowRows(Features);
            IterableDataLoader other = utils.data.DataLoader(dataset, 1);
            Train(dataset, () => Console.WriteLine(other.First()));
        }

        public static void Has_a_dataset_with_a_generator() => Train(new SlowRows(Features, new Random(1)), static () => { });

        public static void Writes_a_file() => Train(new SlowRows(Features), static () => File.WriteAllText("level.txt", "2"));

        public static void Sets_an_environment_variable() =>
            Train(new SlowRows(Features), static () => Environment.SetEnvironmentVariable("LEVEL", "2"));

        public static void Leaves_the_pass_early()
        {
            var (model, _, loop) = ProgramParts.SetUp();
            int steps = 0;
            foreach (IList<Tensor> batch in loop.Batches(utils.data.DataLoader(new SlowRows(Features), BatchSize)))
            {
                loop.Step(Loss(model, batch));
                if (++steps == 2) break;
                Console.WriteLine(steps);
            }
        }

        public static void Leaves_the_pass_in_its_last_statement()
        {
            var (model, _, loop) = ProgramParts.SetUp();
            int steps = 0;
            foreach (IList<Tensor> batch in loop.Batches(utils.data.DataLoader(new SlowRows(Features), BatchSize)))
            {
                loop.Step(Loss(model, batch));
                if (++steps == 2) break;
            }
        }

        public static void Takes_the_first_batches()
        {
            var (model, _, loop) = ProgramParts.SetUp();
            IterableDataLoader loader = utils.data.DataLoader(new SlowRows(Features), BatchSize);
            foreach (IList<Tensor> batch in loop.Batches(loader).Take(2)) loop.Step(Loss(model, batch));
        }

        public static void Trains_the_model_that_labels_the_samples()
        {
            var (model, _, loop) = ProgramParts.SetUp();
            foreach (IList<Tensor> batch in loop.Batches(utils.data.DataLoader(new SlowRows(Features, model), 8))) loop.Step(batch[0]);
        }

        internal static void Train(SlowRows dataset, Action afterStep)
        {
            var (model, _, loop) = ProgramParts.SetUp();
            foreach (IList<Tensor> batch in loop.Batches(utils.data.DataLoader(dataset, BatchSize)))
            {
                loop.Step(Loss(model, batch));
                afterStep();
            }
        }
    }
}
