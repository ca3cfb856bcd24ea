using System.Buffers;

namespace Skein.Collectives;

/// <summary>
/// A buffer that collectives can use without a staging copy, with the same length on every rank. It is shared memory mapped by all ranks of
/// the host or, with other transports, pooled page-aligned native memory. Zeroed on first use. Any slice may be passed to a collective. Not
/// thread-safe.
/// </summary>
/// <param name="pointer">The address of the first element in caller-supplied native memory, which does not move.</param>
/// <param name="length">The number of elements.</param>
/// <param name="release">Called with the address on disposal; null if the caller keeps ownership of the memory.</param>
public sealed unsafe class SharedBuffer<T>(nint pointer, int length, Action<nint>? release) : MemoryManager<T> where T : unmanaged
{
    private T* pointer = (T*)pointer;

    /// <summary>The number of elements.</summary>
    public int Length { get; } = length;

    /// <summary>The address of the first element; it does not move, and is valid until <see cref="Dispose()"/>.</summary>
    public nint Pointer => (nint)pointer;

    /// <inheritdoc/>
    public override Span<T> GetSpan()
    {
        ObjectDisposedException.ThrowIf(pointer is null && Length > 0, this);
        return new Span<T>(pointer, Length);
    }

    /// <inheritdoc/>
    public override MemoryHandle Pin(int elementIndex = 0) => new(pointer + elementIndex, pinnable: this);

    /// <inheritdoc/>
    public override void Unpin() { }

    /// <summary>Returns the memory to the group's pool for reuse by <see cref="ProcessGroup.AllocateShared{T}"/>.</summary>
    public void Dispose() => ((IDisposable)this).Dispose();

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        nint address = (nint)pointer;
        pointer = null;
        if (address != 0) release?.Invoke(address);
    }
}
