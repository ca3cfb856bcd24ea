using Skein.Training.Kernels.Cuda;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.CrossEntropy;

/// <summary>Launches <c>cross_entropy.cu</c>, which reads the logits twice and writes their gradient in their place.</summary>
internal static class CudaCrossEntropy
{
    private const int Warp = 32, MaxThreads = 1024, LogitsOfThread = 64;

    /// <summary>Returns whether the kernel computes the loss of logits of a type and width, on a tensor's device.</summary>
    public static bool Suits(Tensor onDevice, ScalarType type, long classes) =>
        FusedOperator.AcceptsGpu(onDevice) && CudaProgram.Supports(type) && KernelCheck.Passes(onDevice, new Variant(type, (int)classes));

    /// <inheritdoc cref="CrossEntropyOperator.Apply"/>
    public static (Tensor Losses, Tensor? Gradient) Apply(Tensor logits, Tensor labels, bool needsGradient)
    {
        logits = CudaProgram.Align(logits);
        int classes = (int)logits.size(1);
        int threads = (int)Math.Min(MaxThreads, CudaProgram.CountBlocks(classes, Warp * LogitsOfThread) * Warp);
        Tensor losses = empty(logits.size(0), float32, logits.device);
        CudaProgram.Load("cross_entropy.cu", logits.device_index, logits.dtype).Launch(
            "cross_entropy", logits.size(0), threads, logits, labels.to(int64, logits.device).contiguous(), losses, classes, needsGradient);
        return (losses, needsGradient ? logits : null);
    }

    private readonly record struct Variant(ScalarType Type, int Classes) : IKernelTrial
    {
        private const int Rows = 3;

        public string Name => "the cross-entropy";

        // Widely spread, so that a few probabilities are large among very many. As float32, so that the losses must match closely.
        public Tensor[] CreateInputs(TrialValues values) =>
            [values.Draw(Type, Rows, Classes).to(float32) * 4, values.DrawIndices(Classes, Rows)];

        public Tensor[] RunKernel(Tensor[] inputs) => List(Apply(inputs[0].to(Type), inputs[1], needsGradient: true));

        public Tensor[] RunReference(Tensor[] inputs) =>
            List(CrossEntropyOperator.ApplyComposed(inputs[0], inputs[1], needsGradient: true));

        private static Tensor[] List((Tensor Losses, Tensor? Gradient) results) => [results.Losses, results.Gradient!];
    }
}
