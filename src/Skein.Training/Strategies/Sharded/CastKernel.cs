using System.Runtime.InteropServices;
using Skein.Core;
using Skein.Training.LibTorch.Probes;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// Implements <c>Tensor.to(dtype)</c> for the whole process while ZeRO stage 3 trains under autocast, and hands autocast's casts of weights
/// to <see cref="UnitCasts"/>. Every other cast runs as another overload of <c>to</c>. Thread-safe.
/// </summary>
/// <remarks>
/// FSDP gathers its parameters in half precision instead. That would also round the weights that autocast leaves in float32, such as those
/// of norms and embeddings, so the result would not be a single process's. A cast that the program makes itself is left alone, because the
/// program may keep it.
/// </remarks>
internal static unsafe class CastKernel
{
    private static readonly Lock Gate = new();
    private static OperatorKernels[] registered = [];
    private static int users;

    public static PatchProbe Probe { get; } = new("cast-kernel", Test);

    /// <summary>Registers the kernel until the result is disposed.</summary>
    /// <exception cref="NotSupportedException">The <see cref="Probe"/> has failed.</exception>
    public static IDisposable Register()
    {
        Probe.Require("ZeRO stage 3 in mixed precision");
        return Acquire();
    }

    private static void Test()
    {
        OperatorKernels.Probe.Require("a kernel in C#");
        Tensor source = full([2], 1.5, float64, CPU, requires_grad: true);
        using Tensor locked = LockedTensor.Like(source, "refused by a probe");
        using IDisposable kernel = Acquire();
        Tensor narrow = source.to(float32);
        bool isCast = narrow is { dtype: ScalarType.Float32, requires_grad: true } && narrow[0].ToDouble() == 1.5;
        bool isCopied = BorrowedTensor.StorageAddress(source.to(float64, copy: true)) != BorrowedTensor.StorageAddress(source);
        PatchProbe.Expect(isCast && isCopied, "the arguments of a cast have an unknown layout");
        string? error = PatchProbe.FindError(() => locked.to(float32).neg());
        PatchProbe.Expect(error is not null, "a failed cast gives no error");
    }

    private static OnDispose Acquire()
    {
        lock (Gate)
        {
            if (users++ > 0) return new OnDispose(Release);
            // LibTorch composes the operator of others, so these keys are free.
            registered = [new("AutogradCPU"), new("AutogradCUDA")];
            foreach (OperatorKernels kernels in registered) kernels.Add("to.dtype", &Run);
            return new OnDispose(Release);
        }
    }

    private static void Release()
    {
        lock (Gate)
        {
            if (--users > 0) return;
            foreach (OperatorKernels kernels in registered) kernels.Dispose();
        }
    }

    // to.dtype(Tensor self, ScalarType dtype, bool non_blocking, bool copy, MemoryFormat? memory_format)
    [UnmanagedCallersOnly]
    private static void Run(ulong* stack, ulong inputs, ulong outputs)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor source = OperatorKernels.Own(stack[0]);
        var type = (ScalarType)(sbyte)stack[1];
        Tensor result;
        try
        {
            bool hasFormat = stack[4] != 0;
            result = hasFormat
                ? CastToFormat(source, type, new Span<ulong>(stack, (int)inputs))
                : Cast(source, type, isNonBlocking: (byte)stack[2] != 0, copies: (byte)stack[3] != 0);
        }
        catch (Exception error)
        {
            // No exception may cross LibTorch's frames, so the operator that reads the result throws it, as for a full GPU.
            result = LockedTensor.InType(source, type, error.Message);
            scope.Attach(result);
        }

        stack[0] = OperatorKernels.CreateHandle(result);
    }

    private static Tensor Cast(Tensor source, ScalarType type, bool isNonBlocking, bool copies)
    {
        bool mayBeSaved = source.dtype != type && Autocast.IsCastingOperand(source.device_type, type) && is_grad_enabled();
        Tensor? placed = mayBeSaved ? UnitCasts.TryCast(source, type) : null;
        return placed ?? source.to(type, source.device, copies, non_blocking: isNonBlocking);
    }

    // TorchSharp passes no memory format. This overload takes a tensor in place of the type.
    private static Tensor CastToFormat(Tensor source, ScalarType type, Span<ulong> stack)
    {
        stack[1] = OperatorKernels.CreateHandle(source.new_empty([0], type));
        stack[0] = OperatorKernels.CreateHandle(source);
        OperatorKernels.Dispatch("aten::to"u8, stack, overload: "other"u8);
        return OperatorKernels.Own(stack[0]);
    }
}
