using Skein.Training.Kernels.Cuda;
using Skein.Training.Kernels.Rotary;
using Skein.Training.LibTorch;
using Skein.Training.Tests.Devices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>
/// Runs only the last blocks of launches over more than 2³² elements. Each address is moved back by the skipped elements, so that those
/// blocks land on small tensors, and an index that has lost bits does not.
/// </summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
[Trait("Smoke", "Gpu")]
public sealed class LargeLaunchTests : IDisposable
{
    private const long Skipped = 1L << 32;
    private const int Width = 512, Rows = 8;
    private const long SkippedRows = Skipped / Width;

    private readonly Device gpu = new(DeviceType.CUDA, 0);
    private readonly DisposeScope scope = NewDisposeScope();

    public LargeLaunchTests()
    {
        SimulatedGpu.SkipUnlessLoaded();
        random.manual_seed(2);
    }

    public void Dispose() => scope.Dispose();

    [Fact]
    public void Gated_activation()
    {
        Tensor gate = Draw(), up = Draw(), direction = Draw(), output = Draw(), ofGate = Draw(), ofUp = Draw();
        const long Count = Skipped + (Rows * Width);
        Launch("gated.cu", "gated_forward", Skipped / 2048, 2, 256, Shift(gate), Shift(up), Shift(output), Count, 1f, 0f);
        Launch(
            "gated.cu", "gated_backward", Skipped / 2048, 2, 256,
            Shift(direction), Shift(gate), Shift(up), Shift(ofGate), Shift(ofUp), Count, 1f, 0f);

        AssertDerivatives(static of => nn.functional.silu(of[0]) * of[1], [gate, up], output, direction, [ofGate, ofUp]);
    }

    [Fact]
    public void Norm()
    {
        Tensor input = Draw(), direction = Draw(), output = Draw(), ofInput = Draw(), partsOfWeight = Draw();
        Tensor weight = randn(Width).to(gpu), factors = empty(Rows, device: gpu);
        Tensor? none = null;
        Launch(
            "rms_norm.cu", "rms_norm_forward", SkippedRows, Rows, 64,
            Shift(input), none, weight, none, Shift(output), Shift(factors, SkippedRows), SkippedRows + Rows, Width, 64, 0f, 0.01f);
        Launch(
            "rms_norm.cu", "rms_norm_backward", SkippedRows, Rows, 64, Shift(direction), none, Shift(input), weight,
            Shift(factors, SkippedRows), Shift(ofInput), none, Shift(partsOfWeight), SkippedRows + Rows, Width, 64, 0f);

        AssertDerivatives(
            static of => Formulas.Normalize(of[0], of[1], 0.01), [input, weight], output, direction, [ofInput, partsOfWeight.sum(dim: 0)]);
    }

    [Fact]
    public void Rotary_positions()
    {
        Tensor queries = Draw(), keys = Draw(), turnedQueries = Draw(), turnedKeys = Draw();
        Tensor angles = randn(Rows, 32);
        Launch(
            "rotary.cu", "rotate", 2 * Skipped / 4096, 2, 256, Shift(queries), Shift(keys), Shift(turnedQueries), Shift(turnedKeys),
            RotaryTable.ForHalves(angles, 1).Rotations.to(gpu), (Tensor?)null, SkippedRows + Rows, Rows, 0, 8, 8, 64, 64, false, 1f);

        foreach ((Tensor heads, Tensor turned) in new[] { (queries, turnedQueries), (keys, turnedKeys) })
        {
            Tensor[] pair = heads.cpu().view(Rows, 8, 64).chunk(2, 2);
            Tensor expected = complex(pair[0], pair[1]) * polar(ones_like(angles), angles).unsqueeze(1);
            Formulas.AssertClose(cat([expected.real, expected.imag], 2).flatten(1), turned, 1e-5);
        }
    }

    [Fact]
    public void Cross_entropy()
    {
        Tensor logits = Draw(), before = logits.clone(), losses = empty(Rows, device: gpu);
        Tensor labels = randint(Width, [Rows], int64);
        Launch(
            "cross_entropy.cu", "cross_entropy", SkippedRows, Rows, 64,
            Shift(logits), Shift(labels.to(gpu), SkippedRows), Shift(losses, SkippedRows), Width, true);

        AssertDerivatives(
            of => nn.functional.cross_entropy(of[0], labels, reduction: nn.Reduction.None), [before], losses, ones(Rows), [logits]);
    }

    [Fact]
    public unsafe void Adam()
    {
        Tensor weights = Draw(), gradients = Draw(), means = Draw(), squares = Draw(), rounded = Draw().to(bfloat16);
        Tensor expected = weights.cpu() - (0.1 * gradients.cpu().sign());
        long[] table = new long[64 * 7];
        foreach ((int at, Tensor tensor) in new[] { weights, gradients, means, squares, rounded }.Index()) table[at] = Shift(tensor);
        table[5] = Skipped + (Rows * Width);
        fixed (long* entries = table)
        {
            // With betas of 0, a step moves each weight by the rate.
            Launch(
                "adam.cu", "adam", Skipped / 4096, 1, 256,
                KernelArgument.CopyFrom(entries), 1, (Tensor?)null, 0f, 1f, 0.1f, 1f, 0f, 1f, 0f, 1f, 0f);
        }

        Formulas.AssertClose(expected, weights, 1e-6);
        Assert.True(expected.to(bfloat16).allclose(rounded.cpu(), rtol: 1.0 / 128));
    }

    private static long Shift(Tensor tensor, long elements = Skipped) => BorrowedTensor.Address(tensor) - (elements * tensor.ElementSize);

    private static void Launch(string file, string kernel, long skippedBlocks, int blocks, int threads, params KernelArgument[] arguments)
    {
        using IDisposable skipping = SimulatedGpu.SkipBlocks(skippedBlocks);
        CudaProgram.Load(file, device: 0).Launch(kernel, skippedBlocks + blocks, threads, arguments);
    }

    private static void AssertDerivatives(
        Func<Tensor[], Tensor> formula, Tensor[] inputs, Tensor output, Tensor direction, Tensor[] gradients)
    {
        Tensor[] exact = [.. inputs.Select(static input => input.cpu().to(float64).requires_grad_())];
        Tensor expected = formula(exact);
        (expected * direction.cpu()).sum().backward();
        Formulas.AssertClose(expected, output, 1e-5);
        foreach ((Tensor input, Tensor gradient) in exact.Zip(gradients)) Formulas.AssertClose(input.grad!, gradient, 1e-5);
    }

    private Tensor Draw() => randn(Rows, Width).to(gpu);
}
