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
        foreach (IList<Tensor> batch in CreateLoader().Take(2)) StepAlone(Loss(plain, batch), ofPlain);
        foreach (IList<Tensor> batch in CreateLoader()) StepAlone(Loss(plain, batch), ofPlain);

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
                int steps = 0;
                foreach (IList<Tensor> batch in loop.Batches(loader))
                {
                    StepAlone(Loss(model, batch), optimizer);
                    if (++steps == 2 && epoch == 0) break;
                }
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
