using System.Buffers.Binary;
using System.Runtime.InteropServices;
using Skein.Core.Memory;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// The staging buffer of an asynchronous save: one rank's safetensors file, byte for byte, in host memory. Training waits only until its
/// tensors are copied here. The next checkpoint reuses the memory if its <see cref="CheckpointPlan"/>, which assigns tensor slices to
/// files, is the same. Not thread-safe.
/// </summary>
internal sealed unsafe class StagedFile : IDisposable
{
    private readonly IReadOnlyList<PlannedSlice> slices;
    private readonly List<SafeTensor> entries = [];
    private readonly long valuesOffset;
    private byte* memory;

    public StagedFile(IReadOnlyList<PlannedSlice> slices)
    {
        this.slices = slices;
        long end = 0;
        foreach (PlannedSlice slice in slices)
        {
            long begin = end;
            end += slice.Box.Count * slice.Part.Type.ElementSize();
            entries.Add(new SafeTensor(slice.Key, slice.Part.Type, [.. slice.Box.Lengths], begin, end));
        }

        // A safetensors file is the header's length, the header, and then the values.
        byte[] header = SafeTensorsHeader.Write(entries);
        valuesOffset = sizeof(ulong) + header.Length;
        Length = valuesOffset + end;
        memory = NativePages.Allocate((nint)Length);
        BinaryPrimitives.WriteUInt64LittleEndian(new Span<byte>(memory, sizeof(ulong)), (ulong)header.Length);
        header.CopyTo(new Span<byte>(memory + sizeof(ulong), header.Length));
    }

    /// <summary>The file's size in bytes.</summary>
    public long Length { get; }

    /// <summary>Copies the values of this rank's parts (its shards and copies of state tensors) into the buffer.</summary>
    /// <param name="valueOf">Returns a part's values, given its position in the list from which the plan was made.</param>
    public void CopyValues(Func<int, Tensor> valueOf)
    {
        using var noGradient = no_grad();
        foreach ((PlannedSlice slice, SafeTensor entry) in slices.Zip(entries))
        {
            if (entry.End == entry.Begin) continue;
            using var scope = NewDisposeScope();
            Tensor source = HostStaging.ToHost(valueOf(slice.Index));
            byte* sourceStart = (byte*)HostStaging.Address(source) + (slice.From * source.ElementSize);
            long bytes = entry.End - entry.Begin;
            Buffer.MemoryCopy(sourceStart, memory + valuesOffset + entry.Begin, bytes, bytes);
        }
    }

    /// <summary>Computes the checksums of all slices, in the file's order.</summary>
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

    /// <summary>
    /// Returns whether any parameter, buffer or row of an embedding table is NaN or infinite. Infinity is allowed in a tensor that may be a
    /// mask, such as an attention mask.
    /// </summary>
    /// <param name="mustBeFinite">The names of the tensors that are known not to be masks; null if none is.</param>
    public bool HasNonFiniteWeights(IReadOnlySet<string>? mustBeFinite)
    {
        foreach ((PlannedSlice slice, SafeTensor entry) in slices.Zip(entries))
        {
            PartMetadata part = slice.Part;
            bool isWeight = part.Name.Split('.') is ["model", ..] or ["strategy", "table", ..];
            // The final model gets the first rank's buffers, so the other ranks' copies do not matter.
            if (!isWeight || slice is { Part.Rule: StateRule.PerRank, Copy: > 0 }) continue;
            bool mayBeMask = mustBeFinite?.Contains(part.Name) != true;
            byte* values = memory + valuesOffset + entry.Begin;
            if (NonFiniteScan.ContainsNonFinite(values, entry.End - entry.Begin, part.Type, allowsInfinity: mayBeMask)) return true;
        }

        return false;
    }

    /// <summary>Opens the file's content for reading.</summary>
    public Stream Open() => new UnmanagedMemoryStream(memory, Length);

    public void Dispose()
    {
        NativeMemory.AlignedFree(memory);
        memory = null;
    }
}
