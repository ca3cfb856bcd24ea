using System.Collections.Concurrent;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>Holds autocast's half-precision copies of a sharding unit's weights, and frees them whenever the unit is resharded.</summary>
/// <remarks>
/// An operator saves the copy for its backward pass, so ordinary copies would add up to the whole model. <see cref="CastKernel"/> therefore
/// puts them into a twin of the unit's flat buffer, where every element has the index that it has there. That covers any view of a
/// parameter, and all micro-batches in flight share one twin.
/// </remarks>
/// <param name="flat">The unit's buffer.</param>
internal sealed class UnitCasts(Tensor flat) : IDisposable
{
    // By the address of their buffers.
    private static readonly ConcurrentDictionary<nint, UnitCasts> Unsharded = [];

    private nint address;
    private UnitMemory? twin;
    private bool isAllocated;
    private bool isFilled;

    /// <summary>Casts a tensor like <c>to</c>, with its graph; returns null unless it is a matrix of an unsharded unit.</summary>
    public static Tensor? TryCast(Tensor source, ScalarType type)
    {
        if (source.dim() < 2 || source.is_sparse) return null;
        return Unsharded.TryGetValue(BorrowedTensor.StorageAddress(source), out UnitCasts? casts) ? casts.Cast(source, type) : null;
    }

    /// <summary>Receives the casts of the buffer, which has just been unsharded, until <see cref="Free"/>.</summary>
    public void Watch()
    {
        address = BorrowedTensor.StorageAddress(flat);
        Unsharded[address] = this;
    }

    /// <summary>Returns whether a storage with this address is the twin's.</summary>
    public bool IsAt(nint storage) => isAllocated && storage == BorrowedTensor.StorageAddress(twin!.Flat);

    /// <summary>Restores the copies that a graph has saved. The unit must be unsharded.</summary>
    public void Refill()
    {
        if (twin is null || isFilled) return;
        Allocate();
        using var noGradient = no_grad();
        twin.Flat.copy_(flat);
        isFilled = true;
    }

    /// <summary>Makes the copies readable. Their values are undefined.</summary>
    public void Allocate()
    {
        if (twin is null || isAllocated) return;
        twin.Allocate();
        isAllocated = true;
    }

    /// <summary>Frees the copies, before the buffer is freed.</summary>
    public void Free()
    {
        StopWatching();
        if (isAllocated) twin!.Free();
        isAllocated = isFilled = false;
    }

    public void Dispose()
    {
        StopWatching();
        twin?.Dispose();
    }

    // Another unit may have got the address since.
    private void StopWatching() => Unsharded.TryRemove(KeyValuePair.Create(address, this));

    private Tensor? Cast(Tensor source, ScalarType type)
    {
        bool isBroadcast = source.stride().Contains(0);
        if (isBroadcast || (twin is not null && twin.Flat.dtype != type)) return null;
        if (twin is null)
        {
            twin = new UnitMemory(flat.numel(), type, flat.device);
            isAllocated = true;
        }

        Allocate();
        Tensor place = twin.Flat.as_strided(source.shape, source.stride(), source.storage_offset());
        // Unlike a view, this has its own history and version counter, so autograd does not notice the twin's other writes.
        return empty(0, type, flat.device).set_(place).copy_(source);
    }
}
