using System.Runtime.InteropServices.Marshalling;
using Skein.Training.LibTorch.Platforms;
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

    /// <summary>Returns another reference to a tensor on a kernel's stack, which stays there.</summary>
    public static Tensor Share(ulong handle)
    {
        nint shared;
        Check(((delegate* unmanaged<ulong, nint*, int>)Find("aoti_torch_new_tensor_handle"))(handle, &shared), "a tensor");
        return Tensor.UnsafeCreateTensor(shared);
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
