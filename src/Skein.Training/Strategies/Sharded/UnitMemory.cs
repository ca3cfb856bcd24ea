using System.Runtime.InteropServices;
using Skein.Core.Memory;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// A flat buffer for ZeRO, whose storage can be freed and allocated again while views of it stay alive, as FSDP does by resizing a storage
/// to 0. An autograd graph can therefore keep its saved parameters without keeping their memory.
/// </summary>
internal sealed unsafe class UnitMemory : IDisposable
{
    private readonly nint bytes;
    private byte* pages;

    public UnitMemory(long length, ScalarType type, Device device)
    {
        bytes = checked((nint)(length * type.ElementSize()));
        IsOnDevice = !HostStaging.IsAddressable(device);
        if (!IsOnDevice) pages = NativePages.Reserve(bytes);
        Flat = IsOnDevice ? empty(length, type, device).DetachFromDisposeScope() : BorrowedTensor.Create((nint)pages, length, type);
    }

    /// <summary>The buffer as a tensor of one dimension.</summary>
    public Tensor Flat { get; }

    /// <summary>Whether the buffer is on a GPU, instead of in host memory.</summary>
    public bool IsOnDevice { get; }

    /// <summary>Allocates the storage again after <see cref="Free"/>. Its contents are undefined.</summary>
    public void Allocate()
    {
        if (IsOnDevice) TensorStorage.Allocate(Flat);
        else NativePages.Populate(pages, bytes);
    }

    /// <summary>Frees the storage until the next <see cref="Allocate"/>. Views of it must not be read in between.</summary>
    public void Free()
    {
        if (IsOnDevice) TensorStorage.Free(Flat);
        else NativePages.Release(pages, bytes);
    }

    public void Dispose()
    {
        Flat.Dispose();
        NativeMemory.AlignedFree(pages);
        pages = null;
    }
}
