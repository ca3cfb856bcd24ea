using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Sharding;

/// <summary>A user's layer, which gives autocast its weight in one of several ways.</summary>
internal sealed class CastLayer : nn.Module<Tensor, Tensor>
{
    private readonly string use;
    private readonly Parameter weight;
    private readonly LayerNorm norm;

    private CastLayer(string use, int width) : base(nameof(CastLayer))
    {
        this.use = use;
        weight = new(randn(width, width) / Math.Sqrt(width), requires_grad: use != "frozen");
        norm = nn.LayerNorm(width);
        RegisterComponents();
    }

    public static TheoryData<string> Uses => ["linear", "frozen", "transposed", "halves", "convolution"];

    public static nn.Module<Tensor, Tensor> Stack(string use, int layers, int width) => Models.Seeded(
        1, () => nn.Sequential(Enumerable.Range(0, layers).Select(nn.Module<Tensor, Tensor> (_) => new CastLayer(use, width))));

    public override Tensor forward(Tensor input)
    {
        Tensor states = norm.call(input);
        return input + use switch
        {
            "transposed" => states.matmul(weight.t()),
            "halves" => cat([.. weight.chunk(2, dim: 1).Select(states.matmul)], dim: 1),
            "convolution" => nn.functional.conv1d(states.unsqueeze(2), weight.unsqueeze(2)).squeeze(2),
            _ => nn.functional.linear(states, weight),
        };
    }
}
