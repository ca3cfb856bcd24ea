using Skein.Training.Kernels.Activations;
using Skein.Training.Kernels.Attention;
using Skein.Training.Kernels.CrossEntropy;
using Skein.Training.Kernels.Norms;
using Skein.Training.Kernels.Products;
using Skein.Training.Kernels.Rotary;
using Skein.Training.LibTorch;
using Skein.Training.Tests.Devices;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Each GPU kernel against its formula in float64, through the rule that selects it.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
[Trait("Smoke", "Gpu")]
public sealed class CudaKernelTests : IDisposable
{
    private readonly Device gpu = new(DeviceType.CUDA, 0);
    private readonly DisposeScope scope = NewDisposeScope();

    public CudaKernelTests()
    {
        random.manual_seed(1);
        BackwardThread.UseCaller(zeros(1, device: gpu));
    }

    public void Dispose() => scope.Dispose();

    [Theory]
    [InlineData(8, ScalarType.Float32, null, false)]
    [InlineData(72, ScalarType.Float32, ScalarType.Float32, true)]
    [InlineData(256, ScalarType.BFloat16, null, true)]
    [InlineData(264, ScalarType.BFloat16, ScalarType.BFloat16, false)]
    [InlineData(896, ScalarType.Float32, ScalarType.BFloat16, false)]
    [InlineData(8192, ScalarType.Float32, null, false)]
    public void Norm_with_its_residual(int width, ScalarType states, ScalarType? branch, bool addsOne)
    {
        using Identity layer = nn.Identity();
        var norm = new RmsNormOperator(0.01, addsOne);
        // More rows than the blocks of the backward pass take at once.
        int rows = width > 1000 ? 3 : 16_000 / width;
        Tensor[] inputs = [Draw(states, 3, rows, width), Draw(states, width)];
        if (branch is { } type) inputs = [.. inputs, Draw(type, 3, rows, width)];

        Formulas.AssertMatches(inputs, gpu, of => Launching(1, () =>
        {
            Tensor sum = of[0];
            return [norm.TryAddAndCall(layer, of[1], ref sum, of.ElementAtOrDefault(2))!, sum];
        }), of =>
        {
            Tensor sum = of[0] + (of.ElementAtOrDefault(2) ?? 0);
            return [Formulas.Normalize(sum, of[1] + (addsOne ? 1 : 0), 0.01), sum];
        }, ToleranceOf(branch ?? states));
    }

    [Fact]
    public void Norm_copies_unaligned_tensors_and_rounds_its_output_under_autocast()
    {
        Formulas.AssertMatches([Draw(float32, 5, 65), Draw(float32, 65)], gpu, static of =>
        {
            using var autocast = new Autocast(bfloat16);
            Tensor output = new RmsNormOperator(0.01, false).Apply(of[0].narrow(1, 1, 64), of[1].narrow(0, 1, 64), isTraining: true);
            Assert.Equal(bfloat16, output.dtype);
            return [output];
        }, static of => [Formulas.Normalize(of[0].narrow(1, 1, 64), of[1].narrow(0, 1, 64), 0.01)], ToleranceOf(bfloat16));
    }

    [Theory]
    [InlineData(true, ScalarType.Float32)]
    [InlineData(false, ScalarType.Float32)]
    [InlineData(true, ScalarType.BFloat16)]
    public void Gated_activation(bool isSilu, ScalarType type)
    {
        Tensor gate = Draw(type, 3, 11, 104) * 3;
        gate[0, 0, 0] = -200;
        Formulas.AssertMatches(
            [gate, Draw(type, 3, 11, 104)], gpu,
            of => Launching(1, () => [ActivationOperator.ApplyGated(isSilu ? Activation.Silu : Activation.GeluTanh, of[0], of[1])]),
            of => [of[1] * (isSilu ? of[0] * of[0].sigmoid() : Gelu(of[0]))], ToleranceOf(type));

        static Tensor Gelu(Tensor x) => x * (1 + (Math.Sqrt(2 / Math.PI) * (x + (0.044715 * x.pow(3)))).tanh()) / 2;
    }

    [Theory]
    [InlineData(64, false, false, ScalarType.Float32)]
    [InlineData(48, false, true, ScalarType.Float32)]
    [InlineData(64, true, true, ScalarType.Float32)]
    [InlineData(64, false, true, ScalarType.BFloat16)]
    public void Rotary_positions(int width, bool pairsNeighbours, bool isPacked, ScalarType type)
    {
        Tensor angles = rand(30, width / 2) * 6;
        Tensor positions = isPacked ? randint(30, [2, 13], int64) : arange(4, 17).expand(2, 13);
        Tensor rotations = (pairsNeighbours ? RotaryTable.ForNeighbours(angles) : RotaryTable.ForHalves(angles, 1)).Rotations.to(gpu);
        Tensor? given = isPacked ? positions.to(gpu) : null;

        Formulas.AssertMatches([Draw(type, 2, 13, 7, 64), Draw(type, 2, 13, 1, 64)], gpu, of => Launching(1, () =>
        {
            (Tensor queries, Tensor keys) = new RotaryTable(rotations).Apply(of[0], of[1], start: 4, given);
            return [queries, keys];
        }), of => [.. of.Select(Turn)], ToleranceOf(type));

        Tensor Turn(Tensor heads)
        {
            Tensor ofTokens = angles.to(float64)[positions].unsqueeze(2);
            long pairDimension = pairsNeighbours ? -1 : -2;
            Tensor[] pair = heads.narrow(3, 0, width).unflatten(3, pairsNeighbours ? [-1, 2] : [2, -1]).unbind((int)pairDimension);
            Tensor first = (pair[0] * ofTokens.cos()) - (pair[1] * ofTokens.sin());
            Tensor second = (pair[1] * ofTokens.cos()) + (pair[0] * ofTokens.sin());
            return cat([stack([first, second], pairDimension).flatten(3), heads.narrow(3, width, 64 - width)], 3);
        }
    }

    [Theory]
    [InlineData(5, ScalarType.Float32)]
    [InlineData(4104, ScalarType.Float32)]
    [InlineData(50_257, ScalarType.BFloat16)]
    [InlineData(151_936, ScalarType.BFloat16)]
    public void Cross_entropy(int classes, ScalarType type)
    {
        Tensor logits = (Draw(type, 4, classes) * 5) + 100;
        logits[1, 1] = float.NegativeInfinity;
        Tensor labels = tensor((long[])[0, 2, classes - 1, 3]);
        Tensor exact = logits.to(float64).requires_grad_();
        Tensor expected = nn.functional.cross_entropy(exact, labels, reduction: nn.Reduction.None);
        expected.sum().backward();

        (Tensor losses, Tensor? gradient) = CrossEntropyOperator.Apply(logits.to(gpu), labels.to(gpu), needsGradient: true);

        Assert.True(CudaCrossEntropy.Suits(losses, type, classes));
        Formulas.AssertClose(expected, losses, 1e-5);
        Formulas.AssertClose(exact.grad!, gradient!, ToleranceOf(type));
    }

    [Theory]
    [InlineData(128, null, false)]
    [InlineData(45, null, false)]
    [InlineData(45, 7, false)]
    [InlineData(45, null, true)]
    [InlineData(45, 7, true)]
    public void Attention_with_groups_windows_and_examples(int tokens, int? size, bool isPacked)
    {
        using SlidingWindow? window = size is null ? null : new(size.Value);
        PackedExamples? packed = isPacked ? new([0, 30, 45, 46, 60], [2, tokens], gpu) : null;
        Tensor? examples = packed?.Positions.cpu().eq(0).cumsum(1);
        Tensor[] heads = [Draw(bfloat16, 2, tokens, 6, 16), Draw(bfloat16, 2, tokens, 2, 16), Draw(bfloat16, 2, tokens, 2, 16)];

        Formulas.AssertMatches(heads, gpu, of =>
        {
            Tensor[] Attend() => [new AttentionOperator(window, Dropout: 0, IsTraining: true).ApplyCausal(of[0], of[1], of[2], packed)];
            // The simulation composes the attention that LibTorch chooses for itself.
            return tokens == 128 ? Attend() : Launching(1, Attend);
        }, of => [Formulas.Attend(of[0], of[1], of[2], size, examples)], ToleranceOf(bfloat16));
    }

    [Fact]
    public void Linear_layers_with_adapters_share_their_input_in_products_alone()
    {
        using Sequential model = nn.Sequential(nn.Linear(32, 24), nn.Linear(32, 16, hasBias: false)).to(gpu);
        Lora.Apply(model, new() { Rank = 8, Targets = ["0", "1"] });
        foreach (Parameter parameter in model.parameters()) nn.init.normal_(parameter.requires_grad_(), 0, 0.3);
        Dictionary<string, Tensor> exact = model.named_parameters()
            .ToDictionary(static entry => entry.name, static entry => entry.parameter.detach().cpu().to(float64).requires_grad_());
        Linear[] layers = [.. model.children().Cast<Linear>()];

        Formulas.AssertMatches([Draw(bfloat16, 3, 5, 32)], gpu, of =>
        {
            using var autocast = new Autocast(bfloat16);
            // Three products for each layer, and the rounding of seven parameters.
            return Launching(6 + 7, () =>
            {
                Tensor input = of[0];
                return [HalfLinear.CallSharing(layers[0], ref input), HalfLinear.Call(layers[1], input)];
            });
        }, of => [of[0].matmul(Merge("0").t()) + exact["0.bias"], of[0].matmul(Merge("1").t())], ToleranceOf(bfloat16));

        foreach ((string name, Parameter parameter) in model.named_parameters())
        {
            Formulas.AssertClose(exact[name].grad!, parameter.grad!, ToleranceOf(bfloat16));
        }

        Tensor Merge(string layer) => exact[$"{layer}.weight"] + (2 * exact[$"{layer}.lora.B"].mm(exact[$"{layer}.lora.A"]));
    }

    private static Tensor Draw(ScalarType type, params long[] shape) => randn(shape).to(type);

    private static double ToleranceOf(ScalarType type) => type == float32 ? 1e-5 : 1.5e-2;

    // The first call runs the kernel's check. On a simulated GPU, the second one then shows that the composed operators did not run.
    private static Tensor[] Launching(int launches, Func<Tensor[]> run)
    {
        Tensor[] outputs = run();
        if (!SimulatedGpu.IsLoaded) return outputs;
        var counters = new SimulatedGpu(0);
        long before = counters.Launches;
        run();
        Assert.Equal(launches, counters.Launches - before);
        return outputs;
    }
}
