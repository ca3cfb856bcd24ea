using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Models;
using Skein.Training.Strategies.Sharded;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Sharding;

/// <summary>Model classes that are large enough to be split into units without <see cref="ShardedOptions.Units"/>.</summary>
public class AutomaticUnitTests
{
    private const int Width = 512, Blocks = 8;

    /// <summary>How the model runs its blocks.</summary>
    public enum Style
    {
        Call,
        Lambda,
        Experts,
        Tied,
        InPlace,
        Forward,
        Method,
        Delegate,
        Weight,
        Masked,
    }

    [Theory]
    [InlineData(Style.Call, Blocks)]
    [InlineData(Style.Lambda, Blocks)]
    [InlineData(Style.Experts, Blocks)]
    [InlineData(Style.Tied, Blocks)]
    [InlineData(Style.InPlace, Blocks)]
    [InlineData(Style.Forward, 0)]
    [InlineData(Style.Method, 0)]
    [InlineData(Style.Delegate, 0)]
    [InlineData(Style.Weight, 0)]
    [InlineData(Style.Masked, 0)]
    public void Blocks_are_units_if_they_are_only_called(Style style, int units)
    {
        using nn.Module<Tensor, Tensor> model = Create(style);
        IReadOnlyList<UnitPlan> plan = UnitPlan.Of(model, new());
        Assert.Equal(
            Enumerable.Range(0, units).Select(static block => $"body.blocks.{block}"),
            plan.Select(static unit => unit.Name).Where(static name => name.Split('.').Length == 3));
        if (style is Style.Method) return;
        if (units > 0) Assert.Null(UnitPlan.DescribeOversized(plan));
        else MessageAssert.Names("'body'…ShardedOptions.Units…call()", UnitPlan.DescribeOversized(plan));
    }

    // The long rows have the same units as Weight: the whole body.
    [Theory]
    [InlineData(Style.Call)]
    [InlineData(Style.Lambda)]
    [InlineData(Style.Experts)]
    [InlineData(Style.Tied)]
    [InlineData(Style.InPlace)]
    [InlineData(Style.Method)]
    [InlineData(Style.Weight)]
    [InlineData(Style.Forward, Traits = ["Duration", "Long"])]
    [InlineData(Style.Delegate, Traits = ["Duration", "Long"])]
    [InlineData(Style.Masked, Traits = ["Duration", "Long"])]
    [Trait("Tier", "Full")]
    public async Task Every_style_equals_one_process(Style style)
    {
        Strategies.Training training = Train(style);
        AssertSame(await training.Run(new SingleProcess()), await training.RunRanks("zero3"));
    }

    [Theory]
    [InlineData(ZeroStage.Gradients)]
    [InlineData(ZeroStage.Parameters)]
    [Trait("Tier", "Full")]
    public Task Each_block_is_freed_and_reduced_as_the_passes_leave_it(ZeroStage stage) => RankThreads.Run(2, async group =>
    {
        using InMemoryDataset data = Models.Data(count: 4);
        using Outer model = Models.Seeded(1, static () => Create(Style.Call));
        using var strategy = new ShardedDataParallel(group, new() { Stage = stage });
        Tensor weight = model.get_parameter("body.blocks.3.linear.weight")!;
        var seen = new List<(bool IsSharded, bool HasGradient)>();
        model.Start.register_forward_hook((_, _, output) => BackwardNotice.At(output, Look));
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), (output, labels) =>
        {
            Look();
            return Models.CrossEntropy(output, labels);
        })
        {
            Strategy = strategy,
        };
        await trainer.FitAsync(data);
        Assert.Equal([(stage == ZeroStage.Parameters, false), (stage == ZeroStage.Parameters, false)], seen);
        return 0;

        void Look() => seen.Add((MissingWeights.IsSharded(weight), weight.grad is not null));
    });

    [Fact]
    public void A_layer_that_is_mostly_one_tensor_is_not_split()
    {
        using Sequential model = nn.Sequential(nn.Sequential(nn.Embedding(4096, Width), nn.Linear(Width, Width)), nn.Linear(Width, 5));
        Assert.Equal(["0", "1"], UnitPlan.Of(model, new()).Select(static unit => unit.Name));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Recomputed_blocks_equal_one_process()
    {
        Strategies.Training training = Train(Style.Experts);
        Strategies.Training recomputed = training with { Fits = [static (model, _) => ActivationCheckpointing.Apply(model)] };
        AssertSame(await training.Run(new SingleProcess()), await recomputed.RunRanks("zero3"));
    }

    [Theory]
    [InlineData(0)]
    [InlineData(1)]
    [Trait("Tier", "Full")]
    public async Task A_trainer_whose_loss_reads_the_blocks_gathers_them_together_and_warns(int firstPenalizedStep)
    {
        (float[] expected, _) = await Fit(new SingleProcess());
        (float[] Weights, string[] Warnings)[] ranks = await RankThreads.Run(2, group => Fit(new ShardedDataParallel(group)));
        AssertClose(expected, ranks[1].Weights);
        MessageAssert.Names("'body.blocks.0.linear.weight'…ShardedOptions.Units", Assert.Single(ranks[0].Warnings));

        async Task<(float[], string[])> Fit(Strategy strategy)
        {
            using (strategy)
            {
                var logger = new RecordingLogger();
                strategy.LoopCheck.Logger = logger;
                using InMemoryDataset data = Models.Data(count: 16);
                using nn.Module<Tensor, Tensor> model = Models.Seeded(1, static () => Create(Style.Call));
                Tensor penalized = model.get_parameter("body.blocks.0.linear.weight")!;
                int steps = 0;
                Tensor Penalty() => steps < firstPenalizedStep ? tensor(0f) : 0.01 * penalized.abs().sum();
                var trainer = new Trainer(
                    model, static parameters => optim.SGD(parameters, 0.1),
                    (output, labels) => Models.CrossEntropy(output, labels) + Penalty())
                {
                    Strategy = strategy,
                    BatchSize = 8,
                    StepCompleted = _ => steps++,
                };
                await trainer.FitAsync(data);
                return (Models.Parameters(strategy, model), [.. logger.Warnings]);
            }
        }
    }

    [Theory]
    [InlineData(ZeroStage.Parameters, false)]
    [InlineData(ZeroStage.Parameters, true)]
    [InlineData(ZeroStage.Gradients, false)]
    [Trait("Tier", "Full")]
    public async Task A_custom_loop_may_read_the_blocks_weights_and_gradients(ZeroStage stage, bool followsTrainer)
    {
        (float[] expected, _) = Loop(new SingleProcess());
        (float[] Weights, string[] Warnings)[] ranks =
            await RankThreads.Run(2, group => Loop(new ShardedDataParallel(group, new() { Stage = stage })));
        AssertClose(expected, ranks[1].Weights);
        if (followsTrainer) Assert.Empty(ranks[0].Warnings);
        else MessageAssert.Names("'the model'…ShardedOptions.Units…Trainer", Assert.Single(ranks[0].Warnings));

        (float[], string[]) Loop(Strategy strategy)
        {
            using (strategy)
            {
                using var scope = NewDisposeScope();
                var logger = new RecordingLogger();
                strategy.LoopCheck.Logger = logger;
                using Outer model = Models.Seeded(1, static () => Create(Style.Call));
                Tensor first = model.get_parameter("body.blocks.0.linear.weight")!;
                Tensor second = model.get_parameter("body.blocks.1.linear.weight")!;
                if (followsTrainer) strategy.AttachForTrainer(model);
                using SGD optimizer = optim.SGD(strategy.OptimizedParameters(model), 0.1);
                (model.call(ones(2, 20)).mean() + (0.01 * first.abs().sum()) + (0.01 * second.square().sum())).backward();
                first.grad!.mul_(2);
                strategy.Step(optimizer);
                return (Models.Parameters(strategy, model), [.. logger.Warnings]);
            }
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_checkpoint_of_the_model_as_one_unit_resumes_in_blocks()
    {
        DirectoryInfo folder = Directory.CreateTempSubdirectory("skein-units-");
        using var cleanup = new Core.OnDispose(() => folder.Delete(recursive: true));
        var saved = new CheckpointOptions(folder.FullName) { EverySteps = 1, Resume = true };
        await RankThreads.Run(2, group => Fit(new ShardedDataParallel(group, new() { Units = static (_, _) => false }), 1, saved));
        (float[] Weights, long? Resumed)[] ranks = await RankThreads.Run(2, group => Fit(new ShardedDataParallel(group), 2, saved));
        Assert.Equal(1, ranks[0].Resumed);
        AssertClose((await Fit(new SingleProcess(), 2, null)).Weights, ranks[0].Weights);

        static async Task<(float[] Weights, long? Resumed)> Fit(Strategy strategy, int epochs, CheckpointOptions? checkpoints)
        {
            using (strategy)
            {
                using InMemoryDataset data = Models.Data(count: 4);
                using Outer model = Models.Seeded(1, static () => Create(Style.Call));
                var trainer = new Trainer(model, static parameters => optim.Adam(parameters, 1e-3, eps: 1e-2), Models.CrossEntropy)
                {
                    Strategy = strategy,
                    Checkpoints = checkpoints,
                };
                await trainer.FitAsync(data, epochs);
                return (Models.Parameters(strategy, model), trainer.ResumedFromStep);
            }
        }
    }

    private static void AssertSame(Strategies.Outcome single, Strategies.Outcome[] ranks) => Assert.All(ranks, rank =>
    {
        Assert.Equal(single.Evaluation.Loss, rank.Evaluation.Loss, 1e-4 * single.Evaluation.Loss);
        foreach ((string name, float[] values) in single.State) AssertClose(values, rank.State[name]);
    });

    // One assertion for each of millions of elements would take seconds.
    private static void AssertClose(float[] expected, float[] actual)
    {
        using var scope = NewDisposeScope();
        Assert.InRange((tensor(expected) - tensor(actual)).abs().max().item<float>(), 0, 1e-5);
    }

    private static Strategies.Training Train(Style style) =>
        new() { Model = () => Create(style), Data = static () => Models.Data(count: 8), BatchSize = 4, Epochs = 1 };

    private static Outer Create(Style style) => new(style switch
    {
        Style.Lambda => new Aggregating(),
        Style.Experts => new Routing(),
        Style.Tied => new Tying(),
        Style.InPlace => new Overwriting(),
        Style.Forward => new Forwarding(),
        Style.Method => new Opening(),
        Style.Delegate => new Delegating(),
        Style.Weight => new Reading(),
        Style.Masked => new Masking(),
        _ => new Calling(),
    });

    private sealed class Outer : nn.Module<Tensor, Tensor>
    {
        private readonly Linear start = nn.Linear(20, Width), head = nn.Linear(Width, 5);
        private readonly nn.Module<Tensor, Tensor> body;

        public Outer(nn.Module<Tensor, Tensor> body)
            : base(nameof(Outer))
        {
            this.body = body;
            RegisterComponents();
        }

        public Linear Start => start;

        public override Tensor forward(Tensor input) => nn.functional.linear(body.call(start.call(input)), head.weight, head.bias);
    }

    private sealed class Block : nn.Module<Tensor, Tensor>
    {
        private readonly Linear linear = nn.Linear(Width, Width);

        public Block()
            : base(nameof(Block)) => RegisterComponents();

        public Linear Linear => linear;

        public Tensor Transform(Tensor input) => linear.call(input).tanh();

        public override Tensor forward(Tensor input) => input + Transform(input);
    }

    private abstract class Body() : nn.Module<Tensor, Tensor>(nameof(Body))
    {
        private readonly ModuleList<Block> blocks = [.. Enumerable.Range(0, Blocks).Select(static _ => new Block())];

        protected ModuleList<Block> All => blocks;
    }

    private sealed class Calling : Body
    {
        public override Tensor forward(Tensor input)
        {
            foreach (Block block in All) input = block.call(input);
            return input;
        }
    }

    private sealed class Aggregating : Body
    {
        public override Tensor forward(Tensor input) => All.Aggregate(input, static (value, block) => block.call(value));
    }

    private sealed class Routing : Body
    {
        public override Tensor forward(Tensor input) =>
            cat([.. input.split(1).Select(row => All[(int)row[0][..Blocks].argmax().item<long>()].call(row))]);
    }

    private sealed class Tying : Body
    {
        private readonly Linear tied = nn.Linear(Width, Width);

        public Tying() => tied.weight = All[0].Linear.weight;

        public override Tensor forward(Tensor input) => tied.call(All.Aggregate(input, static (value, block) => block.call(value)));
    }

    private sealed class Forwarding : Body
    {
        public override Tensor forward(Tensor input) => All.Aggregate(input, static (value, block) => block.forward(value));
    }

    private sealed class Opening : Body
    {
        public override Tensor forward(Tensor input) => All.Aggregate(input, static (value, block) => block.Transform(value));
    }

    private sealed class Delegating : Body
    {
        private readonly Func<Tensor, Block, Tensor> run = static (value, block) => block.forward(value);

        public override Tensor forward(Tensor input) => All.Aggregate(input, run);
    }

    private sealed class Reading : Body
    {
        public override Tensor forward(Tensor input) =>
            All.Aggregate(input, static (value, block) => block.call(value).matmul(block.Linear.weight));
    }

    /// <summary>Each block rectifies its input in place, which the skip connection then sees.</summary>
    private sealed class Overwriting() : nn.Module<Tensor, Tensor>(nameof(Overwriting))
    {
        private readonly ModuleList<Sequential> blocks =
            [.. Enumerable.Range(0, Blocks).Select(static _ => nn.Sequential(nn.ReLU(inplace: true), nn.Linear(Width, Width)))];

        public override Tensor forward(Tensor input) => blocks.Aggregate(input, static (value, block) => block.call(value) + value);
    }

    private sealed class Masking() : nn.Module<Tensor, Tensor>(nameof(Masking))
    {
        private readonly ModuleList<TransformerEncoderLayer> blocks =
            [.. Enumerable.Range(0, 2).Select(static _ => nn.TransformerEncoderLayer(Width, 2, 16, dropout: 0))];

        public override Tensor forward(Tensor input) =>
            blocks.Aggregate(input.unsqueeze(0), static (value, layer) => layer.call(value, zeros(1, 1))).squeeze(0);
    }
}
