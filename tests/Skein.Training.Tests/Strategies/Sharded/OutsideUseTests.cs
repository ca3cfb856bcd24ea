using Skein.TestKit;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Sharding;

/// <summary>
/// A model whose forward takes a layer's weight by itself, beside the layer's call, where the layer is a unit of its own.
/// </summary>
[Trait("Tier", "Full")]
public class OutsideUseTests
{
    /// <summary>Where the weight is used.</summary>
    public enum Use
    {
        Early,
        Late,
        Never,
        Frozen,
        WithoutGraph,
        Evaluation,
        LastLayer,
    }

    private static ShardedOptions Linears(bool overlap = true) =>
        new() { Units = static (_, module) => module is Linear, Overlap = overlap };

    [Theory]
    [InlineData(Use.Early)]
    [InlineData(Use.Late)]
    [InlineData(Use.Never)]
    [InlineData(Use.Frozen)]
    [InlineData(Use.WithoutGraph)]
    [InlineData(Use.Evaluation)]
    public async Task With_stage_3_it_is_an_error_on_every_rank_that_names_the_parameter(Use use)
    {
        foreach (bool overlap in (bool[])[false, true])
        {
            var error = await Assert.ThrowsAsync<AggregateException>(
                () => RankThreads.Run(2, group => Using(use).Run(new ShardedDataParallel(group, Linears(overlap)))));
            Assert.Equal(2, error.InnerExceptions.Count);
            Assert.All(error.InnerExceptions, static inner =>
            {
                Assert.IsType<InvalidOperationException>(inner);
                Assert.Contains("'shared.weight'", inner.Message, StringComparison.Ordinal);
                MessageAssert.Names("units…stage 2", inner.Message);
            });
        }
    }

    [Theory]
    [InlineData(Use.Early, true)]
    [InlineData(Use.Late, false)]
    [InlineData(Use.Late, true)]
    [InlineData(Use.Never, false)]
    [InlineData(Use.Frozen, true)]
    [InlineData(Use.WithoutGraph, false)]
    [InlineData(Use.Evaluation, true)]
    public async Task Within_a_pipeline_every_stage_hears_which_parameter_it_is(Use use, bool onFirstStage)
    {
        Strategies.Training training = Using(use) with
        {
            Model = () => onFirstStage
                ? nn.Sequential(("user", new User(use)), ("other", nn.Linear(5, 5)))
                : nn.Sequential(("other", nn.Linear(20, 20)), ("user", new User(use))),
            Fits = [(model, _) => model.get_parameter("user.shared.weight")!.requires_grad = use != Use.Frozen],
        };
        var error = await Assert.ThrowsAsync<AggregateException>(() => RankThreads.Run(4, async group =>
        {
            await using DeviceMesh mesh = await DeviceMesh.CreateAsync(group, new MeshShape(data: 2, pipeline: 2));
            var inner = new ShardedDataParallel(mesh[MeshShape.Data], Linears());
            return await training.Run(new PipelineParallel(mesh[MeshShape.Pipeline], inner: inner));
        }));
        Assert.Equal(4, error.InnerExceptions.Count);
        Assert.All(error.InnerExceptions, static inner =>
            Assert.Contains("'user.shared.weight'", inner.Message, StringComparison.Ordinal));
    }

    [Theory]
    [InlineData(Use.Early)]
    [InlineData(Use.Late)]
    [InlineData(Use.Never)]
    [InlineData(Use.Frozen)]
    [InlineData(Use.WithoutGraph)]
    [InlineData(Use.Evaluation)]
    public async Task In_a_unit_that_holds_the_whole_model_it_is_as_in_one_process(Use use)
    {
        Strategies.Training training = Using(use);
        var whole = new ShardedOptions { Units = static (_, module) => module is User };
        Strategies.AssertSame(await training.Run(new SingleProcess()), await RankThreads.Run(
            2, group => training.Run(new ShardedDataParallel(group, whole))));
    }

    [Theory]
    [InlineData(Use.Early)]
    [InlineData(Use.Late)]
    public async Task Units_within_units_keep_their_values_until_the_outermost_ends(Use use)
    {
        Strategies.Training training = Using(use) with { Model = () => nn.Sequential(("in", nn.Linear(20, 20)), ("user", new User(use))) };
        var nested = new ShardedOptions { Units = static (_, module) => module is Linear or User, Overlap = true };
        Strategies.AssertSame(await training.Run(new SingleProcess()), await RankThreads.Run(
            2, group => training.Run(new ShardedDataParallel(group, nested))));
    }

    [Fact]
    public async Task A_unit_that_multiplies_by_its_embedding_gets_its_gradient()
    {
        Strategies.Training training = Using(Use.Never) with
        {
            Model = static () => nn.Sequential(("in", nn.Linear(20, 20)), ("head", new EmbeddingHead()), ("out", nn.Linear(7, 5))),
        };
        Strategies.AssertSame(await training.Run(new SingleProcess()), await training.RunRanks("zero3"));
    }

    [Fact]
    public async Task A_loss_that_is_NaN_for_another_reason_is_reported_as_divergence()
    {
        Strategies.Training training =
            Using(Use.LastLayer) with { Loss = static (output, labels) => Models.CrossEntropy(output, labels) * float.NaN, Epochs = 1 };
        var errors = await Assert.ThrowsAsync<AggregateException>(
            () => RankThreads.Run(2, group => training.Run(new ShardedDataParallel(group, Linears()))));
        Assert.All(errors.InnerExceptions, static error => Assert.StartsWith("training diverged", error.Message, StringComparison.Ordinal));
    }

    private static Strategies.Training Using(Use use) => new()
    {
        Model = () => new User(use),
        Data = static () => Models.Data(count: 32),
        BatchSize = 8,
        Accumulation = 2,
        Fits = [(model, _) =>
        {
            if (use == Use.Frozen) model.get_parameter("shared.weight")!.requires_grad = false;
        }],
    };

    private sealed class User : nn.Module<Tensor, Tensor>
    {
        private readonly Use use;
        private readonly Linear shared = nn.Linear(20, 20);
        private readonly Linear other = nn.Linear(20, 20);
        private readonly Linear last = nn.Linear(20, 5);

        public User(Use use)
            : base(nameof(User))
        {
            this.use = use;
            RegisterComponents();
        }

        public override Tensor forward(Tensor input)
        {
            switch (use)
            {
                case Use.Early or Use.Frozen:
                    return last.call(shared.call(other.call(input.matmul(shared.weight).tanh())));
                case Use.Late:
                    return last.call(other.call(shared.call(input)).tanh().matmul(shared.weight));
                case Use.Never:
                    return last.call(other.call(nn.functional.linear(input, shared.weight, shared.bias)));
                case Use.WithoutGraph:
                    Tensor norm;
                    using (no_grad()) norm = shared.weight.norm();
                    return last.call(other.call(shared.call(input) / norm));
                case Use.Evaluation when !training:
                    return last.call(other.call(input.matmul(shared.weight)));
                default:
                    return last.call(other.call(shared.call(input)));
            }
        }
    }

    /// <summary>Has an embedding, which it does not call.</summary>
    private sealed class EmbeddingHead : nn.Module<Tensor, Tensor>
    {
        private readonly Embedding embedding = nn.Embedding(7, 20);

        public EmbeddingHead()
            : base(nameof(EmbeddingHead)) => RegisterComponents();

        public override Tensor forward(Tensor input) => nn.functional.linear(input.tanh(), embedding.weight!);
    }
}
