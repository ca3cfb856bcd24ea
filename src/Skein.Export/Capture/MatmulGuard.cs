using System.Runtime.InteropServices;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Platforms;

namespace Skein.Export.Capture;

/// <summary>Turns invalid operands of <c>matmul</c> into an error while the exporter runs a module on the current thread.</summary>
/// <remarks>
/// TorchSharp 0.107 catches LibTorch's exceptions around its operators, but not around <c>matmul</c>, where a shape mismatch aborts the
/// process. The exporter tries sizes that a module may not accept. So while a guard exists, the binding's import of <c>matmul</c>
/// points to <see cref="Checked"/>, which validates the operands on guarded threads and passes other threads' calls on.
/// </remarks>
internal sealed unsafe class MatmulGuard : IDisposable
{
    // The binding calls Tensor::matmul. GCC inlines that into a call of the operator, which it passes the same arguments.
    private static readonly NativeSymbol Matmul = new("_ZN2at4_ops6matmul4callERKNS_6TensorES4_", "?matmul@Tensor@at@@QEBA?AV12@AEBV12@@Z");

    private static readonly Lock Gate = new();
    private static nint* import;
    private static nint original;
    private static int guards;

    [ThreadStatic]
    private static MatmulGuard? current;

    private readonly MatmulGuard? outer = current;
    private bool hasSeenCall;

    public MatmulGuard()
    {
        lock (Gate)
        {
            if (import is null) Locate();
            if (guards == 0) Abi.SetImport(import, (nint)(delegate* unmanaged<nint, nint, nint, nint>)&Checked);
            guards++;
        }

        current = this;
    }

    /// <summary>The first invalid call. It returned its left operand, so the module's results are meaningless.</summary>
    public string? Error { get; private set; }

    private static CppAbi Abi => NativePlatform.Current.Abi!;

    /// <exception cref="NotSupportedException">The import cannot be redirected.</exception>
    public static void Probe()
    {
        using var scope = NewDisposeScope();
        using var guard = new MatmulGuard();
        Tensor vector = arange(3, float32, CPU);
        vector.matmul(vector);
        if (!guard.hasSeenCall) throw new NotSupportedException("this build of TorchSharp calls matmul through an unknown import");
    }

    public void Dispose()
    {
        current = outer;
        lock (Gate)
        {
            if (--guards == 0) Abi.SetImport(import, original);
        }
    }

    [UnmanagedCallersOnly]
    private static nint Checked(nint first, nint second, nint right)
    {
        (nint result, nint left) = Abi.PassesThisBeforeResult ? (second, first) : (first, second);
        if (current is not { } guard) return Multiply(result, left, right);
        guard.hasSeenCall = true;

        // The tracer throws on a tensor that requires grad and is unknown to it. TorchSharp does catch that around detach.
        using Tensor? a = Detach(left), b = Detach(right);
        string? error = a is null || b is null ? "Cannot insert a Tensor that requires grad as a constant" : Mismatch(a, b);
        if (error is null) return Multiply(result, a!.Handle, b!.Handle);

        guard.Error ??= error;
        var substitute = (nint*)(Detach(left) ?? zeros(1)).DecoupleFromNativeHandle();
        *(nint*)result = *substitute;
        NativeMemory.Free(substitute);
        return result;
    }

    private static nint Multiply(nint result, nint left, nint right)
    {
        var multiply = (delegate* unmanaged<nint, nint, nint, nint>)original;
        return Abi.PassesThisBeforeResult ? multiply(left, result, right) : multiply(result, left, right);
    }

    private static Tensor? Detach(nint tensor) =>
        ((delegate* unmanaged<nint, nint>)NativeLibrary.GetExport(NativeLibTorch.Binding, "THSTensor_detach"))(tensor)
            is not 0 and var handle
            ? Tensor.UnsafeCreateTensor(handle)
            : null;

    private static string? Mismatch(Tensor left, Tensor right)
    {
        (long[] a, long[] b) = (left.shape, right.shape);
        bool fits = a.Length > 0 && b.Length > 0 && a[^1] == b[Math.Max(0, b.Length - 2)]
            && left.dtype == right.dtype && left.dtype != ScalarType.Bool && left.device_type == right.device_type
            && Enumerable.Range(3, Math.Max(0, Math.Min(a.Length, b.Length) - 2)).All(i => a[^i] == b[^i] || a[^i] == 1 || b[^i] == 1);
        return fits ? null : $"matmul cannot multiply {left.dtype} [{string.Join(", ", a)}] by {right.dtype} [{string.Join(", ", b)}]";
    }

    private static void Locate()
    {
        JitTracer.EnsureAvailable();
        original = NativeLibTorch.FindExport(Matmul);
        if (original != 0) import = Abi.FindImport(NativeLibTorch.Binding, Matmul, original);
        if (import is null) throw new PlatformNotSupportedException("ONNX export needs the native library of TorchSharp 0.107");
    }
}
