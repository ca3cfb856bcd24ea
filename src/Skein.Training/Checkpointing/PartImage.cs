using System.Buffers.Binary;
using System.Runtime.InteropServices;
using Skein.Collectives.Memory;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// A rank's file of a checkpoint in memory, byte for byte: training waits only until its tensors are copied here. The memory is used again
/// for the next checkpoint of the same plan. Not thread-safe.
/// </summary>
internal sealed unsafe class PartImage : IDisposable
{
    private readonly IReadOnlyList<PlannedSlice> slices;
    private readonly IReadOnlyList<SafeTensor> places;
    private readonly long values;
    private byte* memory;

    public PartImage(IReadOnlyList<PlannedSlice> slices)
    {
        this.slices = slices;
        long end = 0;
        places =
        [
            .. slices.Select(slice =>
            {
                long begin = end;
                end += slice.Box.Count * slice.Part.Type.ElementSize();
                return new SafeTensor(slice.Key, slice.Part.Type, [.. slice.Box.Lengths], begin, end);
            }),
        ];
        byte[] header = SafeTensorsHeader.Write(places);
        values = sizeof(ulong) + header.Length;
        Length = values + end;
        memory = NativePages.Allocate((nint)Length);
        BinaryPrimitives.WriteUInt64LittleEndian(new Span<byte>(memory, sizeof(ulong)), (ulong)header.Length);
        header.CopyTo(new Span<byte>(memory + sizeof(ulong), header.Length));
    }

    /// <summary>The length of the file.</summary>
    public long Length { get; }

    /// <summary>Copies the values of this rank's parts.</summary>
    /// <param name="valueOf">Returns a part's by its place among those of which the plan was made.</param>
    public void Take(Func<int, Tensor> valueOf)
    {
        using var noGradient = no_grad();
        foreach ((PlannedSlice slice, SafeTensor place) in slices.Zip(places))
        {
            if (place.End == place.Begin) continue;
            using var scope = NewDisposeScope();
            Tensor source = HostStaging.ToHost(valueOf(slice.Index));
            Buffer.MemoryCopy(
                (byte*)HostStaging.Address(source) + (slice.From * source.ElementSize), memory + values + place.Begin,
                place.End - place.Begin, place.End - place.Begin);
        }
    }

    /// <summary>The <see cref="BlockSums"/> of each slice, in order.</summary>
    public uint[] Checksums() =>
        [.. places.SelectMany(place => BlockSums.Of(memory + values + place.Begin, place.End - place.Begin))];

    /// <summary>The file's content.</summary>
    public Stream Open() => new UnmanagedMemoryStream(memory, Length);

    public void Dispose()
    {
        NativeMemory.AlignedFree(memory);
        memory = null;
    }
}
