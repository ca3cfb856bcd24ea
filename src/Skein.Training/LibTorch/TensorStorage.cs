using static TorchSharp.torch;

namespace Skein.Training.LibTorch;

/// <summary>
/// Frees and reallocates a tensor's memory under all of its views, including those that a graph has saved. FSDP does this with
/// <c>untyped_storage().resize_</c>, which only PyTorch's Python library has. Here the storage swaps its allocation with a new tensor's.
/// </summary>
internal static unsafe class TensorStorage
{
    // TensorImpl begins with its storage, and StorageImpl with its allocation, each after a virtual table and the reference counts.
    private const int FirstMember = 16;

    // The address, its owner and its deleter.
    private const int AllocationWords = 3;

    /// <summary>Frees the memory. No view may be read until <see cref="Allocate"/>.</summary>
    public static void Free(Tensor whole) => SwapWithNew(whole, length: 0);

    /// <summary>Gives uninitialized memory back to a tensor that spans its whole storage.</summary>
    public static void Allocate(Tensor whole) => SwapWithNew(whole, whole.numel());

    /// <summary>Returns the address of a tensor's <c>c10::StorageImpl</c>; null if it has none.</summary>
    public static byte* Find(Tensor tensor)
    {
        byte* implementation = *(byte**)tensor.Handle;
        return *(byte**)(implementation + FirstMember);
    }

    /// <exception cref="NotSupportedException">This build of LibTorch keeps a tensor's allocation elsewhere.</exception>
    public static void Probe()
    {
        using Tensor probe = empty(3, float32, CPU);
        Free(probe);
        Allocate(probe);
    }

    private static void SwapWithNew(Tensor whole, long length)
    {
        using Tensor other = empty(length, whole.dtype, whole.device);
        nint* own = FindAllocation(whole);
        nint* fresh = FindAllocation(other);
        for (int word = 0; word < AllocationWords; word++) (own[word], fresh[word]) = (fresh[word], own[word]);
    }

    private static nint* FindAllocation(Tensor tensor)
    {
        var allocation = (nint*)(Find(tensor) + FirstMember);
        if (*allocation == BorrowedTensor.StorageAddress(tensor)) return allocation;
        throw new NotSupportedException("this LibTorch lays out its tensors in an unknown way: use version 2.10, or ZeRO stage 2");
    }
}
