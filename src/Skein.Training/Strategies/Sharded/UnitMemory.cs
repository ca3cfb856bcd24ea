using System.Runtime.InteropServices;
using Skein.Collectives.Memory;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// The memory in which all of a unit's parameters lie one after the other. On the CPU its pages can be given back while
/// tensors over it live on, so that graphs keep their saved parameters, and be filled again at the same address. An accelerator's
/// memory is freed only with its last view, so a graph that has saved one keeps the unit there until its backward pass.
/// </summary>
internal sealed unsafe class UnitMemory : IDisposable
{
    private readonly Func<Tensor>? allocateOnDevice;
    private readonly nint bytes;
    private byte* pages;

    public UnitMemory(long length, ScalarType type, Device device)
    {
        bytes = checked((nint)(length * type.ElementSize()));
        if (HostStaging.IsAddressable(device)) pages = NativePages.Reserve(bytes);
        else allocateOnDevice = () => empty(length, type, device).DetachFromDisposeScope();
        Flat = allocateOnDevice?.Invoke() ?? BorrowedTensor.Create((nint)pages, length, type);
    }

    /// <summary>The memory that the model's parameters are views of.</summary>
    public Tensor Flat { get; private set; }

    /// <summary>Whether it is an accelerator's, so that <see cref="Populate"/> replaces a released <see cref="Flat"/>.</summary>
    public bool IsOnDevice => allocateOnDevice is not null;

    /// <summary>Gets memory that was freed, to be written.</summary>
    public void Populate()
    {
        if (allocateOnDevice is null) NativePages.Populate(pages, bytes);
        else if (Flat.IsInvalid) Flat = allocateOnDevice();
    }

    /// <summary>Frees the memory until it is written again; tensors over it must not be read in between.</summary>
    public void Release()
    {
        if (IsOnDevice) Flat.Dispose();
        else NativePages.Release(pages, bytes);
    }

    public void Dispose()
    {
        Flat.Dispose();
        NativeMemory.AlignedFree(pages);
        pages = null;
    }
}
