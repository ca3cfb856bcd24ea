using System.Runtime.InteropServices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Losses;

/// <summary>
/// Passes the labels of <c>nll_loss</c> and <c>nll_loss2d</c> on a GPU, in which <c>cross_entropy</c> ends too, through the calling code's
/// <see cref="LabelGuard"/>.
/// </summary>
/// <remarks>
/// LibTorch's own versions only call the operators with the suffix <c>_forward</c>, so their dispatch key <c>AutogradCUDA</c> is free. The
/// kernels stay registered, because another thread may be running them. Without a guard, they do what LibTorch's do.
/// </remarks>
internal static unsafe class LabelKernels
{
    private static readonly Lazy<OperatorKernels> Registered = new(static () =>
    {
        var kernels = new OperatorKernels("AutogradCUDA");
        kernels.Add("nll_loss", &RunOnRows);
        kernels.Add("nll_loss2d", &RunOnImages);
        return kernels;
    });

    public static void Register() => _ = Registered.Value;

    [UnmanagedCallersOnly]
    private static void RunOnRows(ulong* stack, ulong inputs, ulong outputs) =>
        Run("aten::nll_loss_forward"u8, new Span<ulong>(stack, (int)inputs));

    [UnmanagedCallersOnly]
    private static void RunOnImages(ulong* stack, ulong inputs, ulong outputs) =>
        Run("aten::nll_loss2d_forward"u8, new Span<ulong>(stack, (int)inputs));

    // Both take (Tensor self, Tensor target, Tensor? weight, int reduction, int ignore_index). The forward operator also returns the total
    // weight. An optional value is the address of a value, or 0.
    private static void Run(ReadOnlySpan<byte> forward, Span<ulong> stack)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor scores = OperatorKernels.Own(stack[0]);
        Tensor labels = OperatorKernels.Own(stack[1]);
        Tensor? weights = stack[2] == 0 ? null : OperatorKernels.Share(*(ulong*)stack[2]);
        long ignored = (long)stack[4];
        try
        {
            bool areClasses = labels is { device_type: DeviceType.CUDA, dtype: ScalarType.Int64 or ScalarType.Byte } && labels.numel() > 0;
            if (areClasses && LabelGuard.Current is { } guard) labels = guard.Inspect(labels, CountClasses(scores), ignored);
            stack[0] = OperatorKernels.CreateHandle(scores);
            stack[1] = OperatorKernels.CreateHandle(labels);
            OperatorKernels.Dispatch(forward, stack);
            OperatorKernels.Own(stack[1]);
        }
        catch (Exception)
        {
            stack[0] = OperatorKernels.Fail(() =>
                THSNN_cross_entropy(scores.Handle, labels.Handle, weights?.Handle ?? 0, ignored, ignores: 1, reduction: 1, smoothing: 0));
        }
    }

    private static long CountClasses(Tensor scores) => scores.size(scores.dim() == 1 ? 0 : 1);

    [DllImport("LibTorchSharp")]
    private static extern nint THSNN_cross_entropy(
        nint scores, nint labels, nint weights, long ignored, byte ignores, long reduction, double smoothing);
}
