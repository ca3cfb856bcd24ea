using Skein.Core;
using Skein.Training.Kernels.Attention;
using Skein.Training.Kernels.Noise;

namespace Skein.Training.Kernels;

/// <summary>
/// Registers <see cref="DropoutKernel"/> and <see cref="AttentionKernel"/> for the whole process, while any caller needs them. LibTorch
/// composes both operators of others, so their dispatch key <c>AutogradCPU</c> is free, and autograd sees the kernels' work. Thread-safe.
/// </summary>
internal static class CompositeKernels
{
    private static readonly Lock Gate = new();
    private static OperatorKernels? kernels;
    private static int users;

    /// <summary>Registers the kernels until the result is disposed; null if their probes fail, which leaves LibTorch's own.</summary>
    /// <param name="oneDnn">The process's switch; null to leave attention alone.</param>
    public static IDisposable? Register(OneDnnMatmul.Switch? oneDnn)
    {
        if (!CompositeKernelProbes.Dropout.Passes || !CompositeKernelProbes.Attention.Passes) return null;
        lock (Gate)
        {
            if (users++ > 0) return new OnDispose(Release);
            kernels = new OperatorKernels("AutogradCPU");
            DropoutKernel.Register(kernels);
            AttentionKernel.OneDnn = oneDnn;
            if (oneDnn is not null) AttentionKernel.Register(kernels);
            return new OnDispose(Release);
        }
    }

    private static void Release()
    {
        lock (Gate)
        {
            if (--users > 0) return;
            kernels!.Dispose();
            AttentionKernel.OneDnn = null;
        }
    }
}
