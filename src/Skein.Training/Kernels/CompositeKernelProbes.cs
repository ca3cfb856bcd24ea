using Skein.Training.Kernels.Attention;
using Skein.Training.Kernels.Noise;
using Skein.Training.LibTorch.Probes;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels;

/// <summary>
/// Tests how the <see cref="CompositeKernels"/> read their arguments from LibTorch's stacks, and how they report errors. The tensors have
/// float64, which autocast leaves alone, and for which the kernels do not count as having run. The kernels must not be registered yet.
/// </summary>
internal static class CompositeKernelProbes
{
    public static PatchProbe Dropout { get; } = new("dropout-kernel", static () => TestDropout(DropoutKernel.Register));

    public static PatchProbe Attention { get; } = new("attention-kernel", static () => TestAttention(AttentionKernel.Register));

    /// <summary>Only <c>skein doctor</c> runs it, because a failed allocation makes glibc move the thread to another heap.</summary>
    public static PatchProbe Errors { get; } = new("kernel-errors", TestErrors);

    internal static void TestDropout(Action<OperatorKernels> register)
    {
        Tensor input = ones(1024, float64, CPU, requires_grad: true);
        Tensor state = random.get_rng_state();
        using OperatorKernels kernels = Register(register);
        Tensor evaluated = nn.functional.dropout(input, 0.75, training: false);
        Tensor trained = nn.functional.dropout(input, 0.75, training: true);
        random.set_rng_state(state);

        bool isScaled = trained.eq(0).logical_or(trained.eq(4)).all().ToBoolean() && trained.mean().ToDouble() is > 0.5 and < 1.5;
        PatchProbe.Expect(isScaled && evaluated.Equals(input), "dropout's arguments have an unknown layout");
        PatchProbe.Expect(trained.requires_grad, "autograd does not see the work of dropout's kernel");
    }

    internal static void TestAttention(Action<OperatorKernels> register)
    {
        Tensor states = arange(3 * 2 * 4 * 8, float64, CPU).sin().reshape(3, 1, 2, 4, 8).requires_grad_();
        Tensor mask = ones(4, 4, ScalarType.Bool, CPU).triu();
        Tensor[] expected = Attend();
        using OperatorKernels kernels = Register(register);
        Tensor[] actual = Attend();

        bool isSame = actual.Zip(expected).All(static pair => pair.First.requires_grad && pair.First.allclose(pair.Second, atol: 1e-9));
        PatchProbe.Expect(isSame, "the kernel of attention differs from LibTorch's");

        // Flash attention takes only tensors with four dimensions, so the last call gets the other operator.
        Tensor[] Attend() =>
        [
            nn.functional.scaled_dot_product_attention(states[0], states[1], states[2], is_casual: true),
            nn.functional.scaled_dot_product_attention(states[0], states[1], states[2], mask),
            nn.functional.scaled_dot_product_attention(states[0, 0], states[1, 0], states[2, 0], mask),
        ];
    }

    private static void TestErrors()
    {
        Tensor input = ones(1, float64, CPU);
        using OperatorKernels kernels = Register(DropoutKernel.Register);
        string? invalid = PatchProbe.FindError(() => nn.functional.dropout(input, 2));
        PatchProbe.Expect(invalid is not null, "a kernel's invalid argument gives no error");

        OperatorKernels.Own(OperatorKernels.Fail(() => (nint)OperatorKernels.CreateHandle(input)));
        PatchProbe.Expect(PatchProbe.FindError(CheckForErrors) is not null, "a kernel's lack of memory gives no error");
    }

    private static OperatorKernels Register(Action<OperatorKernels> register)
    {
        OperatorKernels.Probe.Require("a kernel in C#");
        var kernels = new OperatorKernels("AutogradCPU");
        register(kernels);
        return kernels;
    }
}
