using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Core.Numerics;
using Skein.Data.Preprocessing.Stages;

namespace Skein.Workloads.Tables.Recovery;

/// <summary>Says which bytes of the files every encoded row came from. It takes about two bits for each row of the whole table.</summary>
/// <param name="Weights">The units of the rows' weights, or null.</param>
internal sealed record RowIndex(MeanWeights? Weights)
{
    // Every rank holds the whole index.
    private const long MaxRows = 200_000_000;

    /// <summary>The blocks in the order of their rows, those of the test data last. It is empty until the rows have been encoded.</summary>
    public List<IndexedBlock> Blocks { get; init; } = [];

    /// <summary>Returns an empty index; null if the table cannot have one.</summary>
    public static RowIndex? For(PreparedTable table) =>
        table.HasIndependentRows && table.Split.TrainingRows + table.Split.ValidationRows + table.TestRows <= MaxRows
            ? new(table.Fitted.Weights)
            : null;

    /// <summary>Replaces the blocks by those that all ranks have read. Collective.</summary>
    public void Gather(List<IndexedBlock> own, ReadingGroup group)
    {
        Blocks.Clear();
        Blocks.AddRange(group.AllGather(own).SelectMany(static blocks => blocks).OrderBy(static block => block.Stored.IsTest));
    }
}

/// <summary>A block of stored rows, and the encoded rows that it gave.</summary>
/// <param name="Stored">Where it is.</param>
/// <param name="Firsts">For each split, the index of the block's first row there.</param>
/// <param name="Counts">For each split, the number of its rows.</param>
internal sealed record IndexedBlock(RowBlock Stored, int[] Firsts, int[] Counts)
{
    /// <summary>The sum of <see cref="Hash"/> over its rows, so the checksums of several blocks add up.</summary>
    public uint Checksum { get; set; }

    /// <summary>Returns the checksum of consecutive encoded rows, which depends on their places too.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static uint Hash(int split, long first, ReadOnlySpan<float> rows, int stride)
    {
        uint sum = 0;
        for (int row = 0; row < rows.Length / stride; row++)
        {
            sum += Crc32C.Of(MemoryMarshal.AsBytes(rows.Slice(row * stride, stride)), (uint)(((first + row) * 3) + split));
        }

        return sum;
    }
}
