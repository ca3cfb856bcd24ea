using System.Runtime.InteropServices;
using System.Text;
using Skein.Training.LibTorch.Platforms;
using Skein.Training.LibTorch.Probes;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch;

/// <summary>
/// Makes tensors that have a shape, a type and a device, but no values: every operator that reads or writes them throws a given message.
/// PyTorch marks the overwritten outputs of CUDA graphs in this way, but only its Python library has a function for it.
/// </summary>
/// <remarks>
/// NaN would vanish in <c>sign</c> and in comparisons. An empty tensor would sum to zero and lose its shape, and a parameter cannot take
/// the data of a meta tensor.
/// </remarks>
internal static unsafe class LockedTensor
{
    /// <summary>LibTorch's own message, on systems where Skein cannot set one.</summary>
    public const string DefaultMessage = "Cannot access data pointer of Storage";

    // It returns a copy of any text that is no C++ symbol.
    private static readonly Lazy<nint> Demangle = new(static () => NativeLibTorch.FindExport(
        new("_ZN3c108demangleB5cxx11EPKc", "?demangle@c10@@YA?AV?$basic_string@DU?$char_traits@D@std@@V?$allocator@D@2@@std@@PEBD@Z")));

    // Until then, the probe may not have run, and so the layout is unknown.
    private static volatile bool hasLockedAny;

    public static PatchProbe Probe { get; } = new("locked-tensors", static () => Test(Lock));

    private static bool CanSetMessage => NativePlatform.Current.Abi is not null && Demangle.Value != 0;

    /// <summary>Returns a contiguous tensor that resembles another, outside all dispose scopes. It has the memory of one element.</summary>
    /// <exception cref="NotSupportedException">The <see cref="Probe"/> has failed.</exception>
    public static Tensor Like(Tensor other, string message) => Create(other, other.dtype, elements: 1, message);

    /// <summary>Returns the same in another type. It has no memory, so its device may be full.</summary>
    public static Tensor InType(Tensor other, ScalarType type, string message) => Create(other, type, elements: 0, message);

    /// <summary>Replaces the message of one of these and its views. It needs no memory on their device, which may be full.</summary>
    public static void ChangeMessage(Tensor locked, string message)
    {
        var storage = (Storage*)TensorStorage.Find(locked);
        // Its storage frees the old message.
        using Tensor discarded = empty(1, float32, CPU);
        ((Storage*)TensorStorage.Find(discarded))->Message = storage->Message;
        storage->Message = CreateMessage(message);
    }

    /// <summary>Returns whether a tensor is one of these, or a view of one.</summary>
    public static bool Is(Tensor tensor)
    {
        if (!hasLockedAny) return false;
        var storage = (Storage*)TensorStorage.Find(tensor);
        return storage is not null && storage->RefusesAccess;
    }

    /// <summary>Locks a tensor, and has LibTorch read and write it. A field that is zero does not show that it has moved.</summary>
    /// <param name="lockStorage">Gets the address of a <see cref="Storage"/>, and the message.</param>
    internal static void Test(Action<nint, string> lockStorage)
    {
        const string message = "locked by a probe";
        Tensor tensor = zeros(3, float32, CPU);
        var storage = (Storage*)TensorStorage.Find(tensor);
        bool looksKnown = storage is not null && storage->Bytes == 3 * sizeof(float) && storage->IsResizable
            && !storage->ChecksWrites && !storage->RefusesAccess && storage->Message is null;
        PatchProbe.Expect(looksKnown, "c10::StorageImpl has an unknown layout");

        lockStorage((nint)storage, message);
        string? readError = PatchProbe.FindError(() => tensor.neg());
        string? writeError = PatchProbe.FindError(() => tensor.fill_(1));
        string expected = CanSetMessage ? message : DefaultMessage;
        bool isLocked = Array.TrueForAll([readError, writeError], error => error?.Contains(expected, StringComparison.Ordinal) == true);
        if (isLocked) return;

        // The storage's destructor must not take these values for those of other fields.
        storage->ChecksWrites = storage->RefusesAccess = false;
        storage->Message = null;
        throw new NotSupportedException("a locked tensor can be used, or its error lacks the message");
    }

    internal static void Lock(nint address, string message)
    {
        var storage = (Storage*)address;
        storage->Message = CreateMessage(message);
        storage->ChecksWrites = storage->RefusesAccess = true;
    }

    private static Tensor Create(Tensor other, ScalarType type, int elements, string message)
    {
        Probe.Require("ZeRO stage 3");
        hasLockedAny = true;
        using DisposeScope scope = NewDisposeScope();
        Tensor element = empty(elements, type, other.device);
        var storage = (Storage*)TensorStorage.Find(element);

        // LibTorch checks a view against the size of its storage.
        storage->Bytes = other.numel() * element.ElementSize;
        Tensor locked = element.as_strided([other.numel()], [1]).view(other.shape);
        Lock((nint)storage, message);
        return locked.DetachFromDisposeScope();
    }

    // A std::optional<std::string> on the C heap, which the storage frees.
    private static nint* CreateMessage(string message)
    {
        if (!CanSetMessage) return null;
        var optional = (nint*)NativeMemory.AllocZeroed(CppAbi.StringWords + 1, (nuint)sizeof(nint));
        fixed (byte* characters = Encoding.UTF8.GetBytes($"{message}\0")) CppAbi.Call(Demangle.Value, optional, characters);
        optional[CppAbi.StringWords] = 1;
        return optional;
    }

    /// <summary>Some fields of <c>c10::StorageImpl</c>.</summary>
    [StructLayout(LayoutKind.Explicit)]
    internal struct Storage
    {
        [FieldOffset(48)]
        public long Bytes;

        [FieldOffset(57)]
        public bool IsResizable;

        // has_mutable_data_ptr_check_
        [FieldOffset(59)]
        public bool ChecksWrites;

        // throw_on_immutable_data_ptr_
        [FieldOffset(61)]
        public bool RefusesAccess;

        // extra_meta_
        [FieldOffset(88)]
        public nint* Message;
    }
}
