using Skein.Export.Tests.Modules;
using static TorchSharp.torch;

namespace Skein.Export.Tests.Shrinking;

/// <summary>Small networks with reproducible weights.</summary>
internal static class Networks
{
    /// <summary>For [n, 3, 8, 8]: a stem, a residual block, two concatenated branches, pooling, and two linear layers.</summary>
    public static Lambda Residual()
    {
        var stem = nn.Sequential(nn.Conv2d(3, 8, 3, padding: 1), nn.BatchNorm2d(8), nn.ReLU());
        var block = nn.Sequential(
            nn.Conv2d(8, 6, 3, padding: 1, bias: false), nn.BatchNorm2d(6), nn.ReLU(), nn.Conv2d(6, 8, 3, padding: 1), nn.BatchNorm2d(8));
        var (left, right) = (nn.Sequential(nn.Conv2d(8, 4, 1), nn.ReLU()), nn.Sequential(nn.Conv2d(8, 6, 3, padding: 1), nn.ReLU()));
        var head = nn.Sequential(nn.MaxPool2d(2), nn.Flatten(), nn.Linear(160, 16), nn.ReLU(), nn.Linear(16, 5));
        return Seeded(new Lambda(Forward, stem, block, left, right, head));

        Tensor Forward(Tensor input)
        {
            Tensor x = stem.call(input);
            x = block.call(x).add_(x).relu_();
            return head.call(cat([left.call(x), right.call(x)], 1));
        }
    }

    /// <summary>Fills the parameters and the statistics of batch normalization, and switches to evaluation mode.</summary>
    public static T Seeded<T>(T module) where T : nn.Module
    {
        using var noGradients = no_grad();
        var random = new Generator(7);
        foreach ((string name, Tensor value) in module.state_dict().Where(static entry => entry.Value.is_floating_point()))
        {
            Tensor noise = randn(value.shape, generator: random);
            bool isFactor = name.EndsWith("weight", StringComparison.Ordinal) || name.EndsWith("var", StringComparison.Ordinal);
            value.copy_(value.dim() > 1 ? noise / Math.Sqrt(value[0].numel()) : isFactor ? (noise / 4).exp() : noise / 5);
        }

        module.eval();
        return module;
    }
}
