using Skein.TestKit;
using Skein.Training.Data;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A recomputed layer that exchanges values through its fields is refused, as a block and in a <c>Sequential</c>.</summary>
public sealed class RecomputationCheckTests
{
    [Theory]
    [InlineData("gain", false, "'block'…other outputs…pass")]
    [InlineData("gain", true, "'block'…other outputs…pass")]
    [InlineData("context", false, "'block'…'Context'…input")]
    [InlineData("context", true, "'block'…'Context'…input")]
    [InlineData("penalty", false, "'block'…'Penalty'…output")]
    [InlineData("penalty", true, "'block'…'Penalty'…output")]
    public async Task It_is_named_with_the_remedy(string use, bool isWrapped, string names)
    {
        using InMemoryDataset data = Models.Data(count: 8);
        var block = new Block { KeepsPenalty = use == "penalty" };
        Linear stem = nn.Linear(20, 20);
        using Sequential model = nn.Sequential(("stem", stem), ("block", block));
        if (isWrapped) ActivationCheckpointing.Apply(model);
        else ActivationCheckpointing.Apply(model, static (_, module) => module is Block);
        var trainer = new Trainer<(Tensor Points, Tensor)>(model, static parameters => optim.SGD(parameters, 0.1), batch =>
        {
            if (use == "context") block.Context = stem.call(batch.Points).sigmoid();
            block.Gain = 1;
            Tensor first = model.call(batch.Points);
            if (use == "gain") block.Gain = 2;
            Tensor loss = model.call(first).square().mean();
            return block.Penalty is null ? loss : loss + block.Penalty;
        });
        MessageAssert.Names(names, (await Assert.ThrowsAsync<NotSupportedException>(() => trainer.FitAsync(data))).Message);
    }

    private sealed class Block : nn.Module<Tensor, Tensor>
    {
        private readonly Linear linear = nn.Linear(20, 20);

        public Block()
            : base(nameof(Block)) => RegisterComponents();

        public double Gain { get; set; }

        public Tensor? Context { get; set; }

        public bool KeepsPenalty { get; init; }

        public Tensor? Penalty { get; private set; }

        public override Tensor forward(Tensor input)
        {
            Tensor hidden = (linear.call(input) * Gain).tanh();
            if (Context is not null) hidden *= Context;
            if (KeepsPenalty) Penalty = hidden.square().mean();
            return input + hidden;
        }
    }
}
