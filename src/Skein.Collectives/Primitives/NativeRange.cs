using System.Buffers;

namespace Skein.Collectives.Primitives;

/// <summary>Elements in memory that does not move. Unlike a span's, their number may exceed <see cref="int.MaxValue"/>.</summary>
/// <param name="address">The first element.</param>
/// <param name="length">The number of elements.</param>
/// <param name="owner">The object whose finalizer would free the memory, if there is one.</param>
internal readonly unsafe struct NativeRange<T>(T* address, long length, object? owner = null) where T : unmanaged
{
    public T* Address => address;

    public long Length => length;

    public nint Bytes => (nint)(length * sizeof(T));

    /// <summary>Keeps the owner alive until the result is disposed.</summary>
    public MemoryHandle Pin() => new(address, owner is null ? default : GCHandle.Alloc(owner));
}
