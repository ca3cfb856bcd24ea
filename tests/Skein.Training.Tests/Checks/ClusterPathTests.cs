using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Data;
using Skein.Training.Models;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A <see cref="StrategyCheck"/> runs the overlapped buckets and the lossy methods of ranks on several hosts.</summary>
public sealed class ClusterPathTests : IDisposable
{
    private static readonly DataParallelOptions SmallBuckets = new() { BucketBytes = 128, FirstBucketBytes = 128 };

    private readonly InMemoryDataset data = Models.Data(count: 96);

    public void Dispose() => data.Dispose();

    [Theory]
    [InlineData(0)]
    [InlineData(1)]
    [InlineData(2)]
    public async Task Accumulated_gradients_wait_for_a_weight_that_is_used_before_its_module(int useEvery)
    {
        var sentEarly = new bool[2];
        StrategyCheckResult result = await StrategyCheck.RunAsync(
            2, static group => new DataParallel(group, SmallBuckets), () => new EarlyUse(useEvery), (model, strategy, group) =>
            {
                model.BackwardEnds = () => sentEarly[group.Rank] |= strategy.GradientCopyTime > TimeSpan.Zero && strategy.StartedSteps == 1;
                return FitAsync(model, strategy, microBatches: 2);
            });

        Assert.True(result.Verdict == StrategyVerdict.Equal, $"{result}");
        Assert.Equal([true, true], sentEarly);
    }

    [Theory]
    [InlineData(0.25, StrategyVerdict.Equal)]
    [InlineData(0, StrategyVerdict.Different)]
    [Trait("Tier", "Full")]
    public async Task The_automatic_strategy_trains_with_each_kind_of_method(double tolerance, StrategyVerdict verdict)
    {
        List<string> methods = [];
        StrategyCheckResult result = await StrategyCheck.RunAsync(2, Adapt, CreateModel, TrainAsync, new() { LossyTolerance = tolerance });

        Assert.Equal(["none 1", "int8 1", "qsgd:4 1", "int8 2"], methods);
        MessageAssert.Names($"{verdict}…int8…local steps", $"{result}");

        async Task TrainAsync(Sequential model, Strategy strategy, ProcessGroup group)
        {
            await FitAsync(model, strategy);
            if (strategy is AutoStrategy { IsMain: true } auto) methods.Add($"{auto.Compression} {auto.LocalSteps}");
        }
    }

    [Theory]
    [InlineData(false, "Different…local steps…'head.bias'")]
    [InlineData(true, "Refused…local steps…replicas")]
    [Trait("Tier", "Full")]
    public async Task A_fault_that_only_local_steps_have_is_found(bool throws, string expected)
    {
        StrategyCheckResult result = await StrategyCheck.RunAsync(2, Adapt, CreateModel, async (model, strategy, _) =>
        {
            await FitAsync(model, strategy);
            if (strategy is not AutoStrategy { LocalSteps: > 1 }) return;
            if (throws) throw new NotSupportedException("this callback needs equal replicas");
            nn.init.ones_(model.get_parameter("head.bias")!);
        });

        MessageAssert.Names(expected, $"{result}");
    }

    [Theory]
    [InlineData(false, "Equal…local steps…only SGD")]
    [InlineData(true, "Different…local steps…'head.bias'")]
    public async Task Adam_must_only_stay_finite_under_lossy_methods(bool diverges, string expected)
    {
        StrategyCheckResult result = await StrategyCheck.RunAsync(2, Adapt, CreateModel, async (model, strategy, _) =>
        {
            using Adam optimizer = optim.Adam(model.parameters());
            await new Trainer(model, optimizer, Models.CrossEntropy) { Strategy = strategy, BatchSize = 24 }.FitAsync(data);
            if (diverges && strategy is AutoStrategy { LocalSteps: > 1 }) nn.init.constant_(model.get_parameter("head.bias")!, float.NaN);
        });

        MessageAssert.Names(expected, $"{result}");
    }

    private static Strategy Adapt(ProcessGroup group) => new AutoStrategy(group);

    private static Sequential CreateModel() => nn.Sequential(("first", nn.Linear(20, 8)), ("tanh", nn.Tanh()), ("head", nn.Linear(8, 5)));

    private async Task FitAsync(nn.Module<Tensor, Tensor> model, Strategy strategy, int microBatches = 1)
    {
        using SGD optimizer = optim.SGD(model.parameters(), 0.1);
        var trainer = new Trainer(model, optimizer, Models.CrossEntropy)
        {
            Strategy = strategy,
            BatchSize = 24,
            GradientAccumulation = microBatches,
        };
        await trainer.FitAsync(data);
    }

    /// <summary>Reads its middle layer's weight before the first layer: never, in every pass, or only in each step's last.</summary>
    private sealed class EarlyUse : nn.Module<Tensor, Tensor>
    {
        private readonly Linear first = nn.Linear(20, 8), middle = nn.Linear(8, 8), head = nn.Linear(8, 5);
        private readonly int useEvery;
        private int passes;

        public EarlyUse(int useEvery)
            : base(nameof(EarlyUse))
        {
            this.useEvery = useEvery;
            RegisterComponents();
        }

        public Action BackwardEnds { get; set; } = static () => { };

        public override Tensor forward(Tensor input)
        {
            // Micro-batches hold other samples on two ranks than on one, so a use in only some of them must change no value.
            double strength = useEvery == 1 ? 0.1 : 0;
            if (useEvery > 0 && ++passes % useEvery == 0) input = input.add(strength * middle.weight.square().sum());
            Tensor hidden = BackwardNotice.At(first.call(input), BackwardEnds);
            return head.call(middle.call(hidden.tanh()).tanh());
        }
    }
}
