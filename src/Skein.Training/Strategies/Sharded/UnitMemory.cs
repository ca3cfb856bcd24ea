using System.Runtime.InteropServices;
using Skein.Collectives.Memory;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// The memory in which all of a unit's parameters lie one after the other. It can be freed and filled again while tensors over it live on,
/// so a graph keeps its saved parameters without keeping their memory.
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

    /// <summary>The memory that the model's parameters are views of.</summary>
    public Tensor Flat { get; }

    /// <summary>Whether it is an accelerator's.</summary>
    public bool IsOnDevice { get; }

    /// <summary>Gets memory that was freed, to be written.</summary>
    public void Allocate()
    {
        if (IsOnDevice) TensorStorage.Allocate(Flat);
        else NativePages.Populate(pages, bytes);
    }

    /// <summary>Frees the memory until it is written again; tensors over it must not be read in between.</summary>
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
