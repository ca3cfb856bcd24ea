using System.Text.Json;
using Skein.Training.Checkpointing;
using Skein.Workloads.Images;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.FineTuning;

public sealed class ResNetWeightsTests : IDisposable
{
    private readonly string root = Directory.CreateTempSubdirectory("skein-resnet-").FullName;

    public void Dispose() => Directory.Delete(root, recursive: true);

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("resnet18", "")]
    [InlineData("resnet50", "module.")]
    public void Logits_equal_those_of_torchvision(string name, string prefix)
    {
        using var scope = NewDisposeScope();
        var state = Shapes(name).ToDictionary(static entry => entry.Name, static entry => Wave(entry.Name, entry.Shape));
        SafeTensors.Write($"{root}/weights.safetensors", state.Select(entry => (prefix + entry.Key, entry.Value)));
        var weights = ResNetWeights.Open(root);
        using nn.Module<Tensor, Tensor> model = weights.CreateModel(classes: 3);
        using var noGradient = no_grad();
        foreach ((Tensor head, string field) in model.parameters().TakeLast(2).Zip(["weight", "bias"])) head.copy_(state[$"fc.{field}"]);
        model.eval();

        float[] logits = [.. model.call(arange(3 * 40 * 48).to(float32).sin().view(1, 3, 40, 48)).data<float>()];
        Assert.Equal($"torchvision-{name}", weights.Architecture);
        Assert.Equal(Expected.Field(name, "logits").Deserialize<float[]>()!, logits, static (a, b) => Math.Abs(a - b) < 1e-4);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Another_network_is_refused_by_the_name_of_a_tensor()
    {
        using Tensor gray = zeros(64, 1, 7, 7);
        SafeTensors.Write($"{root}/gray.safetensors", [("conv1.weight", gray)]);
        Assert.Contains("conv1.weight is [64, 1, 7, 7]", Assert.Throws<InvalidDataException>(() => ResNetWeights.Open(root)).Message);
    }

    private static IEnumerable<(string Name, long[] Shape)> Shapes(string name) =>
        from module in Expected.Field(name, "weights").Deserialize<Dictionary<string, long[]>>()!
        from field in module.Value.Length switch
        {
            1 => ["weight", "bias", "running_mean", "running_var"],
            2 => ["weight", "bias"],
            _ => new[] { "weight" },
        }
        select ($"{module.Key}.{field}", field == "weight" ? module.Value : module.Value[..1]);

    // As in make_expected.py.
    private static Tensor Wave(string name, long[] shape)
    {
        using var scope = NewDisposeScope();
        long count = shape.Aggregate(static (a, b) => a * b);
        Tensor wave = arange(count, float64).mul_(0.7).pow_(2).remainder_(6.283).add_(name.Sum(static letter => letter)).sin_().view(shape);
        int offset = name.Split('.')[^1] is "weight" or "running_var" ? 1 : 0;
        wave = shape.Length > 1 ? wave * Math.Sqrt(2.0 * shape[0] / count) : (wave / 4) + offset;
        return wave.to(float32).MoveToOuterDisposeScope();
    }
}
