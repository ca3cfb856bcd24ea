using System.Runtime.InteropServices;
using System.Runtime.InteropServices.Marshalling;
using Skein.Training.LibTorch.Platforms;
using Skein.Training.LibTorch.Probes;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch;

/// <summary>
/// Gives ATen operators kernels in C#, through LibTorch's stable C interface, like <c>torch.library.Library("aten", "IMPL")</c>. They apply
/// to the whole process, until this object is disposed.
/// </summary>
internal sealed unsafe class OperatorKernels : IDisposable
{
    // The version of the stable interface in which the kernels read their stacks: 2.10.
    private const ulong StackVersion = (2UL << 56) | (10UL << 48);

    private static readonly nint NewHandle = NativeLibTorch.FindExport(new NativeSymbol("aoti_torch_new_tensor_handle"));
    private static readonly nint CallDispatcher = NativeLibTorch.FindExport(new NativeSymbol("torch_call_dispatcher"));

    private readonly nint library;

    /// <param name="dispatchKey">The name of a dispatch key, for which the operators have no kernel yet.</param>
    /// <exception cref="NotSupportedException">This build of LibTorch lacks the interface.</exception>
    public OperatorKernels(string dispatchKey)
    {
        var create = (delegate* unmanaged<byte*, byte*, byte*, uint, nint*, int>)Find("aoti_torch_library_init_impl");
        byte* key = Utf8StringMarshaller.ConvertToUnmanaged(dispatchKey);
        nint created;
        // LibTorch keeps the address of the file name, which a literal never changes.
        fixed (byte* space = "aten"u8, file = "Skein"u8) Check(create(space, key, file, 1, &created), dispatchKey);
        Utf8StringMarshaller.Free(key);
        library = created;
    }

    /// <summary>Tests that the interface's handles are TorchSharp's, and that it calls an operator. Each kernel has a probe too.</summary>
    public static PatchProbe Probe { get; } = new("operator-kernels", Test);

    /// <summary>Returns another reference to a tensor on a kernel's stack, which stays there.</summary>
    public static Tensor Share(ulong handle) => Own(Duplicate(handle));

    /// <summary>Moves a tensor from a stack into the current dispose scope.</summary>
    public static Tensor Own(ulong handle) => Tensor.UnsafeCreateTensor((nint)handle);

    /// <summary>Moves a list's tensors from a stack into the current dispose scope, and frees the list.</summary>
    public static Tensor[] OwnList(ulong list)
    {
        nuint length;
        Check(((delegate* unmanaged<ulong, nuint*, int>)Find("torch_list_size"))(list, &length), "a list");
        var getItem = (delegate* unmanaged<ulong, nuint, ulong*, int>)Find("torch_list_get_item");
        var tensors = new Tensor[length];
        for (nuint i = 0; i < length; i++)
        {
            ulong handle;
            Check(getItem(list, i, &handle), "a list");
            tensors[i] = Own(handle);
        }

        Check(((delegate* unmanaged<ulong, int>)Find("torch_delete_list"))(list), "a list");
        return tensors;
    }

    /// <summary>Returns another reference to a tensor, for a stack, whose receiver frees it.</summary>
    public static ulong CreateHandle(Tensor tensor) => Duplicate((ulong)tensor.Handle);

    /// <summary>Runs an operator, which frees the arguments on the stack and replaces them by its results.</summary>
    /// <param name="name">A literal, such as <c>aten::relu</c>.</param>
    /// <param name="stack">All arguments, including those with defaults.</param>
    /// <param name="overload">A literal, or nothing for the operator without an overload's name.</param>
    /// <exception cref="NotSupportedException">The operator has failed.</exception>
    public static void Dispatch(ReadOnlySpan<byte> name, Span<ulong> stack, ReadOnlySpan<byte> overload = default)
    {
        byte noOverload = 0;
        var call = (delegate* unmanaged<byte*, byte*, ulong*, ulong, int>)CallDispatcher;
        fixed (byte* text = name, overloadText = overload)
        fixed (ulong* arguments = stack)
        {
            Check(call(text, overload.IsEmpty ? &noOverload : overloadText, arguments, StackVersion), "a call");
        }
    }

    /// <summary>Returns the result of an <c>AutogradCPU</c> kernel that has failed, for which TorchSharp throws LibTorch's error.</summary>
    /// <remarks>
    /// No exception may cross LibTorch's frames. But TorchSharp looks for its binding's last error when it gets an undefined tensor. So
    /// this repeats the call in inference mode, where LibTorch's own kernel runs, and leaves that call's error unread.
    /// </remarks>
    /// <param name="repeat">Calls the binding's function with the kernel's arguments.</param>
    public static ulong Fail(Func<nint> repeat)
    {
        using (inference_mode())
        {
            nint result = repeat();
            if (result != 0)
            {
                // The arguments are valid, so the kernel has run out of memory. This request fails likewise.
                Tensor repeated = Own((ulong)result).new_zeros([1]);
                long count = 1L << 56;
                THSTensor_repeat(repeated.Handle, &count, 1);
            }
        }

        return CreateUndefined();
    }

    /// <summary>Returns an undefined tensor, for a stack.</summary>
    public static ulong CreateUndefined()
    {
        ulong undefined;
        _ = ((delegate* unmanaged<ulong*, int>)Find("aoti_torch_new_uninitialized_tensor"))(&undefined);
        return undefined;
    }

    /// <summary>Registers a kernel, which must not throw.</summary>
    /// <param name="name">The operator and its overload, as in <c>bernoulli_.float</c>.</param>
    /// <param name="kernel">Gets the stack and the numbers of inputs and outputs, and replaces the inputs by the outputs.</param>
    public void Add(string name, delegate* unmanaged<ulong*, ulong, ulong, void> kernel)
    {
        var register = (delegate* unmanaged<nint, byte*, void*, ulong, int>)Find("torch_library_impl");
        byte* text = Utf8StringMarshaller.ConvertToUnmanaged(name);
        Check(register(library, text, kernel, StackVersion), name);
        Utf8StringMarshaller.Free(text);
    }

    public void Dispose() => ((delegate* unmanaged<nint, void>)Find("aoti_torch_delete_library_object"))(library);

    private static void Test()
    {
        PatchProbe.Expect(CallDispatcher != 0 && NewHandle != 0, "it lacks the stable C interface");
        Span<ulong> stack = [CreateHandle(ones(1, float32, CPU))];
        Dispatch("aten::neg"u8, stack);
        PatchProbe.Expect(Own(stack[0]).item<float>() == -1, "the stable C interface has unknown handles");
    }

    private static ulong Duplicate(ulong handle)
    {
        ulong duplicate;
        Check(((delegate* unmanaged<ulong, ulong*, int>)NewHandle)(handle, &duplicate), "a tensor");
        return duplicate;
    }

    [DllImport("LibTorchSharp")]
    private static extern nint THSTensor_repeat(nint tensor, long* counts, int dimensions);

    private static nint Find(string name)
    {
        nint function = NativeLibTorch.FindExport(new NativeSymbol(name));
        return function != 0 ? function : throw new NotSupportedException($"this build of LibTorch lacks {name}");
    }

    private static void Check(int error, string subject)
    {
        if (error != 0) throw new NotSupportedException($"LibTorch's stable interface has refused {subject}");
    }
}
