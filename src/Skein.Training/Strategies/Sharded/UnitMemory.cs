using System.Runtime.InteropServices;
using Skein.Collectives;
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
    private readonly nint bytes;
    private readonly Device? stagedTo;
    private byte* pages;

    /// <param name="length">Elements.</param>
    /// <param name="type">Their type.</param>
    /// <param name="device">The model's device; null for host memory only.</param>
    public UnitMemory(long length, ScalarType type, Device? device = null)
    {
        bytes = checked((nint)(length * type.ElementSize()));
        pages = NativePages.Reserve(bytes);
        Bytes = As<byte>();
        Host = BorrowedTensor.Create((nint)pages, length, type);
        stagedTo = device is null || HostStaging.IsAddressable(device) ? null : device;
        Flat = IsStaged ? AllocateOnDevice() : Host;
    }

    /// <summary>The buffer through which ranks exchange it.</summary>
    public SharedBuffer<byte> Bytes { get; }

    /// <summary>The same as a tensor.</summary>
    public Tensor Host { get; }

    /// <summary>The memory that the model's parameters are views of.</summary>
    public Tensor Flat { get; private set; }

    /// <summary>Whether <see cref="Flat"/> is a copy of <see cref="Host"/> on the model's device.</summary>
    public bool IsStaged => stagedTo is not null;

    /// <summary>The same as elements of another type, valid as long as this.</summary>
    public SharedBuffer<T> As<T>() where T : unmanaged => new((nint)pages, checked((int)(bytes / sizeof(T))), null);

    /// <summary>Brings what was received to where the model is.</summary>
    public void Publish()
    {
        if (!IsStaged) return;
        if (Flat.IsInvalid) Flat = AllocateOnDevice();
        HostStaging.Upload(Host, Flat);
        NativePages.Release(pages, bytes);
    }

    /// <summary>Gets pages that were freed, to be written.</summary>
    public void Populate() => NativePages.Populate(pages, bytes);

    /// <summary>
    /// Frees the memory until it is written again; tensors over it must not be read in between. If it is staged, the next
    /// <see cref="Publish"/> replaces <see cref="Flat"/>.
    /// </summary>
    public void Release()
    {
        NativePages.Release(pages, bytes);
        if (IsStaged) Flat.Dispose();
    }

    public void Dispose()
    {
        if (pages is null) return;
        if (IsStaged) Flat.Dispose();
        Host.Dispose();
        NativeMemory.AlignedFree(pages);
        pages = null;
    }

    private Tensor AllocateOnDevice() => empty(Host.shape, Host.dtype, stagedTo).DetachFromDisposeScope();
}
