using Skein.Training.Kernels.Cuda;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Activations;

/// <summary>Launches <c>gated.cu</c>: SwiGLU, or Gemma's GeGLU, in one pass in each direction and without storing the activation.</summary>
internal sealed class CudaGatedActivation : FusedOperator
{
    private const int Threads = 256;

    // 0.5 · (1 + tanh(u)) is sigmoid(2u), and GELU's u is √(2/π) · (x + 0.044715 x³).
    private const float GeluLinear = 1.5957691216f, GeluCubic = GeluLinear * 0.044715f;

    private readonly CudaProgram program;
    private readonly float linear, cubic;

    private CudaGatedActivation(Activation activation, Tensor gate)
    {
        program = CudaProgram.Load("gated.cu", gate.device_index, gate.dtype);
        linear = activation == Activation.Silu ? 1 : GeluLinear;
        cubic = activation == Activation.Silu ? 0 : GeluCubic;
    }

    public static bool Suits(Activation activation, Tensor gate, Tensor up) =>
        activation is Activation.Silu or Activation.GeluTanh && AcceptsGpu(gate) && CudaProgram.Supports(gate.dtype)
        && up.dtype == gate.dtype && up.shape.SequenceEqual(gate.shape) && gate.size(-1) % CudaProgram.Vector == 0
        && KernelCheck.Passes(gate, new Variant(activation, gate.dtype));

    public static Tensor Apply(Activation activation, Tensor gate, Tensor up) => new CudaGatedActivation(activation, gate).Run(gate, up);

    protected override Tensor Forward(Tensor[] inputs, List<Tensor> saved)
    {
        Tensor gate = CudaProgram.Align(inputs[0]);
        Tensor up = CudaProgram.Align(inputs[1]);
        Tensor output = empty_like(gate);
        program.Launch("gated_forward", CountBlocks(gate), Threads, gate, up, output, gate.numel(), linear, cubic);
        saved.AddRange(gate, up);
        return output;
    }

    protected override Tensor[] Backward(Tensor gradient, List<Tensor> saved)
    {
        Tensor gate = saved[0];
        Tensor ofGate = empty_like(gate);
        Tensor ofUp = empty_like(gate);
        program.Launch(
            "gated_backward", CountBlocks(gate), Threads,
            CudaProgram.Align(gradient), gate, saved[1], ofGate, ofUp, gate.numel(), linear, cubic);
        return [ofGate, ofUp];
    }

    private static long CountBlocks(Tensor values) => CudaProgram.CountBlocks(values.numel(), Threads * CudaProgram.Vector);

    private readonly record struct Variant(Activation Activation, ScalarType Type) : IKernelTrial
    {
        public string Name => "gated activations";

        public Tensor[] CreateInputs(TrialValues values) => [values.DrawTrained(Type, 37, 136), values.DrawTrained(Type, 37, 136)];

        public Tensor[] RunKernel(Tensor[] inputs) => [Apply(Activation, inputs[0], inputs[1])];

        public Tensor[] RunReference(Tensor[] inputs) => [ActivationOperator.ApplyGatedReference(Activation, inputs[0], inputs[1])];
    }
}
