using Skein.TestKit;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Activation checkpointing of model classes, whose blocks take a mask and return several tensors.</summary>
public class RecomputedBlockTests
{
    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void Gradients_statistics_and_random_numbers_are_those_without_it(bool selects)
    {
        (float[] Values, int Calls, int Kept) plain = Run(recomputes: false), recomputed = Run(recomputes: true);
        Models.AssertClose(plain.Values, recomputed.Values, 1e-5, 1e-7);
        Assert.Equal((3, 3), (plain.Calls, plain.Kept));
        Assert.Equal((6, 0), (recomputed.Calls, recomputed.Kept));

        (float[], int, int) Run(bool recomputes)
        {
            using DisposeScope scope = NewDisposeScope();
            using Network model = Models.Seeded(1, static () => new Network(isRandom: true));
            if (recomputes && selects) ActivationCheckpointing.Apply(model, static (_, module) => module is Block or Linear);
            else if (recomputes) ActivationCheckpointing.Apply(model);
            Tensor output = model.call(randn(8, 20));
            int kept = model.Blocks.Count(static block => !block.Hidden[0].IsInvalid);
            output.square().mean().backward();
            IEnumerable<float> others = model.buffers().Append(rand(1)).SelectMany(static one => one.to(float32).data<float>());
            return (
                [.. Models.Gradients(model).SelectMany(static one => one), .. others],
                model.Blocks.Sum(static block => block.Calls), kept);
        }
    }

    [Theory]
    [InlineData("overlap")]
    [InlineData("zero1")]
    [InlineData("zero3")]
    [InlineData("blocks")]
    [InlineData("layers")]
    [Trait("Tier", "Full")]
    public async Task Strategies_equal_one_process_without_it(string kind)
    {
        Strategies.Training plain = new()
        {
            Model = static () => new Network(isRandom: false),
            Data = static () => Models.Data(count: 32),
            Accumulation = 2,
        };
        Strategies.Training recomputed = plain with { Fits = [static (model, _) => ActivationCheckpointing.Apply(model)] };
        var options = new ShardedOptions { Units = (_, module) => kind == "blocks" ? module is Block : module is Linear, Overlap = true };
        Strategies.AssertSame(await plain.Run(new SingleProcess()), await RankThreads.Run(2, group =>
            recomputed.Run(kind is "blocks" or "layers" ? new ShardedDataParallel(group, options) : Strategies.Create(kind, group))));
    }

    [Fact]
    public void A_block_that_changes_its_input_in_place_is_named()
    {
        using DisposeScope scope = NewDisposeScope();
        using Sequential model = nn.Sequential(("first", nn.Linear(4, 4)), ("relu", nn.ReLU(inplace: true)));
        ActivationCheckpointing.Apply(model, static (name, _) => name == "relu");
        MessageAssert.Names("'relu'…in place", Assert.Throws<InvalidOperationException>(() => model.call(ones(1, 4))).Message);
    }

    [Fact]
    public async Task A_gradient_penalty_is_refused()
    {
        using InMemoryDataset data = Models.Data(count: 8);
        using var model = new Network(isRandom: false);
        ActivationCheckpointing.Apply(model);
        var trainer = new Trainer<(Tensor Points, Tensor)>(model, static parameters => optim.SGD(parameters, 0.1), batch =>
        {
            Tensor input = batch.Points.detach().requires_grad_(true), score = model.call(input).sum();
            return score + autograd.grad([score], [input], retain_graph: true, create_graph: true)[0].norm();
        });
        var error = await Assert.ThrowsAsync<NotSupportedException>(() => trainer.FitAsync(data));
        MessageAssert.Names("'blocks.2'…create_graph", error.Message);
    }

    [Fact]
    public void A_model_without_blocks_is_refused()
    {
        using var model = new Block(isRandom: false);
        MessageAssert.Names("Block…call()", Assert.Throws<ArgumentException>(() => ActivationCheckpointing.Apply(model)).Message);
    }

    private sealed class Block : nn.Module<Tensor, Tensor, Tensor?, (Tensor Output, Tensor Unused, Tensor Mask)>
    {
        private readonly Linear up = nn.Linear(20, 32), down = nn.Linear(32, 20);
        private readonly nn.Module<Tensor, Tensor> norm, dropout;

        public Block(bool isRandom)
            : base(nameof(Block))
        {
            norm = isRandom ? nn.BatchNorm1d(32) : nn.Identity();
            dropout = nn.Dropout(isRandom ? 0.5 : 0);
            RegisterComponents();
        }

        public int Calls { get; private set; }

        public List<Tensor> Hidden { get; } = [];

        public override (Tensor Output, Tensor Unused, Tensor Mask) forward(Tensor input, Tensor mask, Tensor? skip)
        {
            Calls++;
            Tensor hidden = norm.call(up.call(input)).tanh();
            Hidden.Add(hidden);
            Tensor output = down.call(dropout.call(hidden)).masked_fill(mask, 0);
            return (output.add_(skip ?? input), hidden.sum(), mask);
        }
    }

    private sealed class Network : nn.Module<Tensor, Tensor>
    {
        private readonly ModuleList<Block> blocks;
        private readonly Linear head = nn.Linear(20, 5);

        public Network(bool isRandom)
            : base(nameof(Network))
        {
            blocks = [new(isRandom), new(isRandom), new(isRandom)];
            RegisterComponents();
        }

        public IEnumerable<Block> Blocks => blocks;

        public override Tensor forward(Tensor input)
        {
            (Tensor first, _, Tensor mask) = blocks[0].call(input, input.gt(1), null);
            Tensor second = blocks[1].call(first, mask, null).Output;
            return head.call(blocks[2].call(second, mask, first).Output.relu_());
        }
    }
}
