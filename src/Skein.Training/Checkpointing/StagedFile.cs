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
internal sealed unsafe class StagedFile : IDisposable
{
    private readonly IReadOnlyList<PlannedSlice> slices;
    private readonly IReadOnlyList<SafeTensor> entries;
    private readonly long valuesOffset;
    private byte* memory;

    public StagedFile(IReadOnlyList<PlannedSlice> slices)
    {
        this.slices = slices;
        long end = 0;
        entries =
        [
            .. slices.Select(slice =>
            {
                long begin = end;
                end += slice.Box.Count * slice.Part.Type.ElementSize();
                return new SafeTensor(slice.Key, slice.Part.Type, [.. slice.Box.Lengths], begin, end);
            }),
        ];
        byte[] header = SafeTensorsHeader.Write(entries);
        valuesOffset = sizeof(ulong) + header.Length;
        Length = valuesOffset + end;
        memory = NativePages.Allocate((nint)Length);
        BinaryPrimitives.WriteUInt64LittleEndian(new Span<byte>(memory, sizeof(ulong)), (ulong)header.Length);
        header.CopyTo(new Span<byte>(memory + sizeof(ulong), header.Length));
    }

    /// <summary>The length of the file.</summary>
    public long Length { get; }

    /// <summary>Copies the values of this rank's parts.</summary>
    /// <param name="valueOf">Returns a part's by its place among those of which the plan was made.</param>
    public void CopyValues(Func<int, Tensor> valueOf)
    {
        using var noGradient = no_grad();
        foreach ((PlannedSlice slice, SafeTensor entry) in slices.Zip(entries))
        {
            if (entry.End == entry.Begin) continue;
            using var scope = NewDisposeScope();
            Tensor source = HostStaging.ToHost(valueOf(slice.Index));
            Buffer.MemoryCopy(
                (byte*)HostStaging.Address(source) + (slice.From * source.ElementSize), memory + valuesOffset + entry.Begin,
                entry.End - entry.Begin, entry.End - entry.Begin);
        }
    }

    /// <summary>The checksums of each slice, in order.</summary>
    public uint[] ComputeChecksums()
    {
        List<uint> checksums = [];
        foreach ((PlannedSlice slice, SafeTensor entry) in slices.Zip(entries))
        {
            uint[] blocks = BlockChecksums.Compute(memory + valuesOffset + entry.Begin, entry.End - entry.Begin);
            checksums.AddRange(slice.HasBlocks ? blocks : blocks[^1..]);
        }

        return [.. checksums];
    }

    /// <summary>Returns whether any parameter, buffer or row of an embedding table is NaN, or infinite without being a mask.</summary>
    /// <param name="mustBeFinite">The names of the tensors that are known not to be masks; null if none is.</param>
    public bool HasNonFiniteWeights(IReadOnlySet<string>? mustBeFinite)
    {
        foreach ((PlannedSlice slice, SafeTensor entry) in slices.Zip(entries))
        {
            PartMetadata part = slice.Part;
            bool isWeight = part.Name.Split('.') is ["model", ..] or ["strategy", "table", ..];
            // The model ends with the buffers of the first rank.
            if (!isWeight || slice is { Part.Rule: StateRule.PerRank, Copy: > 0 }) continue;
            bool mayBeMask = mustBeFinite?.Contains(part.Name) != true;
            if (NonFiniteScan.ContainsNonFinite(memory + valuesOffset + entry.Begin, entry.End - entry.Begin, part.Type, mayBeMask)) return true;
        }

        return false;
    }

    /// <summary>The file's content.</summary>
    public Stream Open() => new UnmanagedMemoryStream(memory, Length);

    public void Dispose()
    {
        NativeMemory.AlignedFree(memory);
        memory = null;
    }
}
