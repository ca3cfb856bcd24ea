using System.Buffers;
using Skein.Training.LibTorch;

namespace Skein.Workloads.Recovery;

/// <summary>A divided dataset whose rows can travel to another rank as bytes, before any augmentation.</summary>
internal interface IMovableRows
{
    static IMovableRows Of(Dataset<(Tensor Features, Tensor Labels)> data) => data as IMovableRows ?? new TensorRows(data);

    /// <summary>Returns the size of a row, which is the same on every rank.</summary>
    int MeasureRow();

    /// <summary>Returns the bytes of rows that this rank owns.</summary>
    byte[] ReadRows(long[] rows);

    /// <summary>Collates a batch of owned and borrowed rows.</summary>
    (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, IBorrowedRows borrowed, Device device);
}

/// <summary>Rows of other ranks, as <see cref="IMovableRows.ReadRows"/> has returned them there.</summary>
internal interface IBorrowedRows
{
    bool IsEmpty { get; }

    bool Contains(long row);

    /// <summary>Reads one row.</summary>
    void Read(long first, Span<byte> rows);
}

/// <summary>Moves the rows of a dataset that gives the same tensors in every epoch. A row is its features, and then its labels.</summary>
internal sealed class TensorRows(Dataset<(Tensor Features, Tensor Labels)> source) : IMovableRows
{
    public int MeasureRow() => ReadRows([source.Owned.First]).Length;

    public byte[] ReadRows(long[] rows)
    {
        using var scope = NewDisposeScope();
        (Tensor features, Tensor labels) = source.Gather(rows, CPU);
        return cat([ViewBytes(features), ViewBytes(labels)], dim: 1).bytes.ToArray();

        Tensor ViewBytes(Tensor values) => tensor(values.contiguous().bytes.ToArray()).view(rows.Length, -1);
    }

    public (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, IBorrowedRows borrowed, Device device)
    {
        if (borrowed.IsEmpty) return source.Gather(samples, device);
        using var scope = NewDisposeScope();
        // An owned row stands in for each borrowed one, and is then overwritten.
        var owned = new long[samples.Length];
        for (int i = 0; i < owned.Length; i++) owned[i] = borrowed.Contains(samples[i]) ? source.Owned.First : samples[i];
        (Tensor features, Tensor labels) = source.Gather(owned, CPU);
        Span<byte> featureBytes = features.bytes;
        Span<byte> labelBytes = labels.bytes;
        int featureSize = featureBytes.Length / owned.Length;
        int labelSize = labelBytes.Length / owned.Length;
        byte[] row = ArrayPool<byte>.Shared.Rent(featureSize + labelSize);
        for (int i = 0; i < owned.Length; i++)
        {
            if (!borrowed.Contains(samples[i])) continue;
            borrowed.Read(samples[i], row.AsSpan(0, featureSize + labelSize));
            row.AsSpan(0, featureSize).CopyTo(featureBytes[(i * featureSize)..]);
            row.AsSpan(featureSize, labelSize).CopyTo(labelBytes[(i * labelSize)..]);
        }

        ArrayPool<byte>.Shared.Return(row);
        return scope.MoveToOuter(PinnedMemory.Upload(features, device), PinnedMemory.Upload(labels, device));
    }
}
