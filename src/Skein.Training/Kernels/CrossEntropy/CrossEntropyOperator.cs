using Skein.Training.Kernels.Cpu;
using Skein.Training.LibTorch.Cuda;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.CrossEntropy;

/// <summary>The cross-entropy of a chunk of logits, together with their gradient. It records no graph.</summary>
internal static class CrossEntropyOperator
{
    private const long CpuChunkElements = 1 << 25, MaxGpuChunkBytes = 1 << 30, GpuMemoryPerChunkByte = 32;

    // Beside the logits, the composed operators keep float32 probabilities and a rounded gradient.
    private const int ComposedBytesPerLogit = 8;

    /// <summary>Returns the bytes that a chunk may take on a GPU with so much memory; null if that is unknown.</summary>
    public static long CountChunkBytes(long? gpuMemory) =>
        Math.Min(MaxGpuChunkBytes, gpuMemory / GpuMemoryPerChunkByte ?? MaxGpuChunkBytes);

    /// <summary>
    /// Returns the number of rows in a chunk. A GPU needs large ones, because each chunk reads the whole projection and adds to its whole
    /// gradient.
    /// </summary>
    /// <param name="states">The input of the projection.</param>
    /// <param name="classes">The number of logits in a row.</param>
    public static long CountChunkRows(Tensor states, long classes)
    {
        if (states.device_type != DeviceType.CUDA) return Math.Max(1, CpuChunkElements / classes);
        ScalarType type = Autocast.TypeOnGpu ?? states.dtype;
        long logitBytes = CudaCrossEntropy.Suits(states, type, classes) ? type.ElementSize() : ComposedBytesPerLogit;
        long rows = Math.Max(1, CountChunkBytes(GpuCard.FindMemory(states.device_index)) / logitBytes / classes);
        // Tensor cores work on tiles of this many rows.
        const int Tile = 128;
        return rows < Tile ? rows : rows / Tile * Tile;
    }

    /// <summary>Returns each row's loss, and the gradient of their sum in the logits' type. It may overwrite the logits.</summary>
    /// <param name="logits">[n, classes].</param>
    /// <param name="labels">[n].</param>
    /// <param name="needsGradient">Whether the gradient is needed; it is null otherwise.</param>
    public static (Tensor Losses, Tensor? Gradient) Apply(Tensor logits, Tensor labels, bool needsGradient)
    {
        if (CudaCrossEntropy.Suits(logits, logits.dtype, logits.size(1))) return CudaCrossEntropy.Apply(logits, labels, needsGradient);
        return ApplyComposed(logits, labels, needsGradient);
    }

    /// <summary>The reference, whose softmax only a job's step on a CPU fuses.</summary>
    public static (Tensor Losses, Tensor? Gradient) ApplyComposed(Tensor logits, Tensor labels, bool needsGradient)
    {
        Tensor wanted = labels.unsqueeze(1);
        (Tensor chosen, Tensor? probabilities) = Normalize(logits, wanted, needsGradient);
        // The gradient of the logits is softmax - onehot.
        Tensor? gradient = needsGradient ? probabilities!.scatter_(1, wanted, chosen.expm1()).to(logits.dtype) : null;
        return (chosen.squeeze(1).neg(), gradient);
    }

    /// <summary>Returns the labels' log-probabilities, and all probabilities.</summary>
    private static (Tensor Chosen, Tensor? Probabilities) Normalize(Tensor logits, Tensor labels, bool needsProbabilities)
    {
        if (FusedOperator.Accepts(logits) && logits.is_contiguous()) return (SoftmaxKernel.Apply(logits, labels), logits);
        if (FusedOperator.AcceptsMixed(logits))
        {
            Tensor wide = logits.to(float32).contiguous();
            return (SoftmaxKernel.Apply(wide, labels), wide);
        }

        Tensor logarithms = special.log_softmax(logits, 1, float32);
        Tensor chosen = logarithms.gather(1, labels);
        return (chosen, needsProbabilities ? logarithms.exp_() : null);
    }
}
