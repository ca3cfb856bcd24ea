using Skein.TestKit;
using Skein.Training.Strategies.Sharded;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>TorchSharp's <c>TransformerEncoderLayer</c>, whose <c>call</c> with a mask runs no hooks.</summary>
public sealed class MaskedLayerTests
{
    private const int Width = 4, Layers = 2;

    [Theory]
    [InlineData(true, "layers.0", "layers.1")]
    [InlineData(false, "the model")]
    public async Task The_module_that_calls_it_becomes_the_unit(bool isWrapped, params string[] units)
    {
        var options = new ShardedOptions { Units = IsLayer };
        using nn.Module<Tensor, Tensor> model = Create(isWrapped);
        Assert.Equal(units, UnitPlan.Of(model, options).Select(static unit => unit.Name));
        await Sharding.ComparedLoop.AssertEqualAsync(options, loop =>
        {
            nn.Module<Tensor, Tensor> trained = loop.Build(() => Create(isWrapped));
            optim.Optimizer optimizer = loop.Attach(trained);
            for (int step = 0; step < 2; step++)
            {
                optimizer.zero_grad();
                trained.call(loop.Draw(step, 3 * Width)).sin().mean().backward();
                loop.Step(trained, optimizer);
            }
        });
    }

    [Fact]
    public void A_layer_whose_overloads_run_hooks_stays_a_unit()
    {
        using var model = new Bags();
        var options = new ShardedOptions { Units = static (_, module) => module is EmbeddingBag or LSTM };
        Assert.Equal(["words", "reader"], UnitPlan.Of(model, options).Select(static unit => unit.Name));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void The_module_that_calls_it_is_recomputed(bool selects)
    {
        using DisposeScope scope = NewDisposeScope();
        using Wrapped plain = Models.Seeded(1, static () => new Wrapped()), recomputed = Models.Seeded(1, static () => new Wrapped());
        if (selects) ActivationCheckpointing.Apply(recomputed, IsLayer);
        else ActivationCheckpointing.Apply(recomputed);
        Tensor rows = randn(2, 3 * Width);
        plain.call(rows).sin().sum().backward();
        recomputed.call(rows).sin().sum().backward();
        Assert.Equal([2, 2], recomputed.modules().OfType<Block>().Select(static block => block.Calls));
        Assert.Equal(Models.Gradients(plain), Models.Gradients(recomputed));
    }

    [Fact]
    public void Recomputing_it_is_refused_if_the_model_itself_calls_it()
    {
        using var model = new Bare();
        var error = Assert.Throws<ArgumentException>(() => ActivationCheckpointing.Apply(model, IsLayer));
        MessageAssert.Names("'layers.0'…mask…module of your own", error.Message);
        error = Assert.Throws<ArgumentException>(() => ActivationCheckpointing.Apply(model));
        MessageAssert.Names("mask…module of your own", error.Message);
    }

    private static bool IsLayer(string name, nn.Module module) => module is TransformerEncoderLayer;

    private static nn.Module<Tensor, Tensor> Create(bool isWrapped) => isWrapped ? new Wrapped() : new Bare();

    private static TransformerEncoderLayer CreateLayer() => nn.TransformerEncoderLayer(Width, 2, 8, dropout: 0);

    private static Tensor ToSequence(Tensor rows) => rows.view(-1, 3, Width).transpose(0, 1);

    private static Tensor CreateCausalMask() => full([3, 3], float.NegativeInfinity).triu(1);

    private sealed class Bare : nn.Module<Tensor, Tensor>
    {
        private readonly ModuleList<TransformerEncoderLayer> layers = [.. Enumerable.Range(0, Layers).Select(static _ => CreateLayer())];

        public Bare()
            : base(nameof(Bare)) => RegisterComponents();

        public override Tensor forward(Tensor input) =>
            layers.Aggregate(ToSequence(input), static (value, layer) => layer.call(value, CreateCausalMask()));
    }

    private sealed class Block() : nn.Module<Tensor, Tensor, Tensor>(nameof(Block))
    {
        private readonly TransformerEncoderLayer layer = CreateLayer();

        public int Calls { get; private set; }

        public override Tensor forward(Tensor input, Tensor mask)
        {
            Calls++;
            return layer.call(input, mask);
        }
    }

    private sealed class Wrapped : nn.Module<Tensor, Tensor>
    {
        private readonly ModuleList<Block> layers = [.. Enumerable.Range(0, Layers).Select(static _ => new Block())];

        public Wrapped()
            : base(nameof(Wrapped)) => RegisterComponents();

        public override Tensor forward(Tensor input) =>
            layers.Aggregate(ToSequence(input), static (value, block) => block.call(value, CreateCausalMask()));
    }

    private sealed class Bags : nn.Module<Tensor, Tensor, Tensor>
    {
        private readonly EmbeddingBag words = nn.EmbeddingBag(8, Width);
        private readonly LSTM reader = nn.LSTM(Width, Width);

        public Bags()
            : base(nameof(Bags)) => RegisterComponents();

        public override Tensor forward(Tensor text, Tensor offsets) => reader.call(words.call(text, offsets).unsqueeze(0)).Item1;
    }
}
