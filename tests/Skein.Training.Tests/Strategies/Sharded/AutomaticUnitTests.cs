using Skein.TestKit;
using Skein.Training.Data;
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

    public static TheoryData<Style> Styles { get; } = [.. Enum.GetValues<Style>()];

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

    [Theory]
    [MemberData(nameof(Styles))]
    [Trait("Tier", "Full")]
    public async Task Every_style_equals_one_process(Style style)
    {
        Strategies.Training training = Train(style);
        AssertSame(await training.Run(new SingleProcess()), await training.RunRanks("zero3"));
    }

    [Theory]
    [InlineData(ZeroStage.Gradients)]
    [InlineData(ZeroStage.Parameters)]
    public Task Each_block_is_freed_and_reduced_as_the_passes_leave_it(ZeroStage stage) => RankThreads.Run(2, group =>
    {
        using var scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> model = Models.Seeded(1, static () => Create(Style.Call));
        using var strategy = new ShardedDataParallel(group, new() { Stage = stage });
        strategy.Attach(model);
        Tensor weight = model.get_parameter("body.blocks.3.linear.weight")!, loss = model.call(ones(2, 20)).sum();
        Assert.Equal(stage == ZeroStage.Parameters, MissingWeights.IsSharded(weight));
        loss.backward();
        Assert.Equal(stage == ZeroStage.Parameters, MissingWeights.IsSharded(weight));
        Assert.True(weight.grad!.is_sparse);
        return 0;
    });

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Recomputed_blocks_equal_one_process()
    {
        Strategies.Training training = Train(Style.Experts);
        Strategies.Training recomputed = training with { Fits = [static (model, _) => ActivationCheckpointing.Apply(model)] };
        AssertSame(await training.Run(new SingleProcess()), await recomputed.RunRanks("zero3"));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_trainer_whose_loss_reads_the_blocks_gathers_them_together_and_warns()
    {
        (float[] expected, _) = await Fit(new SingleProcess());
        (float[] Weights, string[] Warnings)[] ranks = await RankThreads.Run(2, static group => Fit(new ShardedDataParallel(group)));
        AssertClose(expected, ranks[1].Weights);
        MessageAssert.Names("'body.blocks.0.linear.weight'…ShardedOptions.Units", Assert.Single(ranks[0].Warnings));

        static async Task<(float[], string[])> Fit(Strategy strategy)
        {
            using (strategy)
            {
                var logger = new RecordingLogger();
                strategy.LoopCheck.Logger = logger;
                using InMemoryDataset data = Models.Data(count: 16);
                using nn.Module<Tensor, Tensor> model = Models.Seeded(1, static () => Create(Style.Call));
                Tensor penalized = model.get_parameter("body.blocks.0.linear.weight")!;
                var trainer = new Trainer(
                    model, static parameters => optim.SGD(parameters, 0.1),
                    (output, labels) => Models.CrossEntropy(output, labels) + (0.01 * penalized.abs().sum()))
                {
                    Strategy = strategy,
                    BatchSize = 8,
                };
                await trainer.FitAsync(data);
                return (
                    [.. strategy.FullParameters(model).SelectMany(static entry => entry.Value.detach().data<float>().ToArray())],
                    [.. logger.Warnings]);
            }
        }
    }

    [Fact]
    public Task A_custom_loop_whose_loss_reads_the_blocks_is_refused() => RankThreads.Run(2, static group =>
    {
        using var scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> model = Models.Seeded(1, static () => Create(Style.Call));
        using var strategy = new ShardedDataParallel(group);
        using SGD optimizer = optim.SGD(strategy.OptimizedParameters(model), 0.1);
        (model.call(ones(2, 20)).sum() + model.get_parameter("body.blocks.0.linear.weight")!.square().sum()).backward();
        MessageAssert.Names("ShardedOptions.Units", Assert.Throws<InvalidOperationException>(() => strategy.Step(optimizer)).Message);
        return 0;
    });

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
