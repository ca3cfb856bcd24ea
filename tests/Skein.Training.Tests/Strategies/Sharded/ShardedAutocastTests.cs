using System.Runtime.InteropServices;
using Skein.Training.Data;
using Skein.Training.Strategies.Sharded;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Sharding;

/// <summary>ZeRO stage 3 frees autocast's copies of the weights, which changes no result.</summary>
[Trait("Tier", "Full")]
public sealed class ShardedAutocastTests
{
    private const int Width = 16;

    [Theory]
    [MemberData(nameof(CastLayer.Uses), MemberType = typeof(CastLayer))]
    public async Task The_weights_are_those_of_stage_2_bit_for_bit(string use)
    {
        using var data = new InMemoryDataset(arange(8 * Width, float32).sin().view(8, Width), arange(8));
        foreach (MixedPrecision precision in (MixedPrecision[])[MixedPrecision.BFloat16, MixedPrecision.Float16 with { InitialScale = 8 }])
        {
            Assert.Equal(await TrainAsync(ZeroStage.Gradients, precision), await TrainAsync(ZeroStage.Parameters, precision));
        }

        Task<float[][]> TrainAsync(ZeroStage stage, MixedPrecision precision) => RankThreads.Run(2, async group =>
        {
            using nn.Module<Tensor, Tensor> model = CastLayer.Stack(use, layers: 3, Width);
            using var strategy = new ShardedDataParallel(group, new() { Stage = stage });
            var trainer = new Trainer(
                model, static all => optim.SGD(all, 0.1), static (all, labels) => nn.functional.cross_entropy(all, labels))
            {
                Strategy = strategy,
                BatchSize = 4,
                GradientAccumulation = 2,
                MixedPrecision = precision,
            };
            await trainer.FitAsync(data, 2);
            return strategy.FullState(model).SelectMany(static entry => entry.Value.data<float>().ToArray()).ToArray();
        });
    }

    [Fact]
    public async Task A_cast_that_the_program_keeps_outlives_its_unit()
    {
        float[][] kept = await RankThreads.Run(2, static group =>
        {
            using DisposeScope scope = NewDisposeScope();
            using var keeper = new Keeper();
            using nn.Module<Tensor, Tensor> model = nn.Sequential(keeper, CastLayer.Stack("linear", layers: 1, Width));
            using var strategy = new ShardedDataParallel(group);
            strategy.Attach(model);
            using (new Autocast(bfloat16)) model.call(ones(1, Width));
            return keeper.Kept!.to(float32).data<float>().ToArray();
        });

        Assert.All(kept, static values => Assert.Equal(Enumerable.Repeat(3f, Width * Width), values));
    }

    [Fact]
    public void Other_casts_keep_their_values_gradients_formats_and_errors()
    {
        using DisposeScope scope = NewDisposeScope();
        // The numbers stand for float64 and channels-last.
        using var script = jit.compile("def cast(x: Tensor) -> Tensor:\n    return x.to(7, False, False, 2)\n");
        using IDisposable kernel = CastKernel.Register();
        Tensor values = tensor([1.5f, -2.5f], requires_grad: true);

        (values.to(float64) * 3).sum().backward();

        Assert.Equal([3f, 3f], values.grad!.data<float>());
        Assert.Equal([1L, -2L], values.to(int64).data<long>());
        Assert.Equal([24L, 1, 8, 2], ((Tensor)script.invoke("cast", zeros(1, 2, 3, 4))).stride());
        Tensor huge = zeros(1).expand(1L << 56);
        Assert.Contains("alloc", Assert.Throws<ExternalException>(() => huge.to(float64).sum()).Message, StringComparison.Ordinal);
    }

    private sealed class Keeper : nn.Module<Tensor, Tensor>
    {
        private readonly TorchSharp.Modules.Parameter weight = new(full(Width, Width, 3f));

        public Keeper() : base(nameof(Keeper)) => RegisterComponents();

        public Tensor? Kept { get; private set; }

        public override Tensor forward(Tensor input)
        {
            Kept = weight.to(bfloat16);
            return input.matmul(Kept).to(float32);
        }
    }
}
