using Skein.Training.LibTorch.Probes;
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

    // The address, and its owner and its deleter in the standard library's order.
    private const int AllocationWords = 3;

    public static PatchProbe Probe { get; } = new("tensor-storage", static () => Test(FirstMember));

    /// <summary>Frees the memory. No view may be read until <see cref="Allocate"/>.</summary>
    /// <exception cref="NotSupportedException">The <see cref="Probe"/> has failed.</exception>
    public static void Free(Tensor whole) => Reallocate(whole, length: 0);

    /// <summary>Gives uninitialized memory back to a tensor that spans its whole storage.</summary>
    /// <inheritdoc cref="Free" path="/exception"/>
    public static void Allocate(Tensor whole) => Reallocate(whole, whole.numel());

    /// <summary>Returns the address of a tensor's <c>c10::StorageImpl</c>; null if it has none.</summary>
    public static byte* Find(Tensor tensor)
    {
        byte* implementation = *(byte**)tensor.Handle;
        return *(byte**)(implementation + FirstMember);
    }

    /// <summary>Recognizes each word of an allocation at an offset of the storage, and only then exchanges two allocations.</summary>
    internal static void Test(int offset)
    {
        Tensor zero = zeros(3, float32, CPU);
        Tensor one = ones(3, float32, CPU);
        Tensor view = zero.narrow(0, 1, 2);
        PatchProbe.Expect(Find(zero) is not null && Find(view) == Find(zero), "c10::TensorImpl has an unknown layout");

        // The CPU's allocator makes each block its own owner, and gives all blocks one deleter.
        var first = (nint*)(Find(zero) + offset);
        var second = (nint*)(Find(one) + offset);
        nint address = BorrowedTensor.Address(zero);
        bool hasOwner = first[1] == address || first[2] == address;
        bool hasDeleter = (first[1] != 0 && first[1] == second[1]) || (first[2] != 0 && first[2] == second[2]);
        PatchProbe.Expect(first[0] == address && hasOwner && hasDeleter, "c10::StorageImpl keeps its allocation elsewhere");

        Swap(first, second);
        PatchProbe.Expect(view.sum().item<float>() == 2, "a view does not follow its storage's allocation");
    }

    private static void Reallocate(Tensor whole, long length)
    {
        Probe.Require("ZeRO stage 3 on a GPU");
        using Tensor other = empty(length, whole.dtype, whole.device);
        Swap((nint*)(Find(whole) + FirstMember), (nint*)(Find(other) + FirstMember));
    }

    private static void Swap(nint* first, nint* second)
    {
        for (int word = 0; word < AllocationWords; word++) (first[word], second[word]) = (second[word], first[word]);
    }
}
