using System.Numerics;
using System.Runtime.InteropServices;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Workloads.Tables;

/// <summary>Receives one encoded row: its features, and its class or standardized number.</summary>
internal delegate void RowSink(ReadOnlySpan<float> features, float label);

/// <summary>Encodes a table's splits, and loads them into memory. The splits are training, validation and, with test data, test.</summary>
internal static class TableDatasets
{
    /// <summary>Returns the number of rows of each split. After cross-validation there are no validation rows.</summary>
    /// <exception cref="InvalidDataException">A split is too large.</exception>
    public static int[] CountsOf(PreparedTable table)
    {
        long[] counts = [table.Split.TrainingRows, table.Split.ValidationRows, .. table.TestRows == 0 ? [] : (long[])[table.TestRows]];
        return Array.ConvertAll(counts, rows => rows <= int.MaxValue
            ? (int)rows
            : throw new InvalidDataException($"a split of {table.Table.Name} has {rows:N0} rows, and the limit is {int.MaxValue:N0}"));
    }

    /// <summary>Passes each row to the sink of its split, and returns a checksum of the training rows.</summary>
    /// <exception cref="InvalidDataException">The number of rows has changed since the table was prepared.</exception>
    public static uint Encode(PreparedTable table, RowSink[] sinks, CancellationToken cancellationToken)
    {
        (Target target, int width) = (table.Preprocessor.Target, table.Preprocessor.Width);
        int[] remaining = CountsOf(table);
        uint checksum = 0;
        foreach ((EncodedRows rows, bool[] isHeldOut) in table.Read())
        {
            for (int row = 0; row < isHeldOut.Length; row++) Add(isHeldOut[row] ? 1 : 0, rows, row);
        }

        foreach (EncodedRows rows in table.ReadTest())
        {
            for (int row = 0; row < rows.Targets.Length; row++)
            {
                if (!target.IsClassification || rows.Targets[row] >= 0) Add(2, rows, row);
            }
        }

        return remaining.AsSpan().ContainsAnyExcept(0) ? throw Changed() : checksum;

        void Add(int split, EncodedRows rows, int row)
        {
            cancellationToken.ThrowIfCancellationRequested();
            if (remaining[split]-- == 0) throw Changed();
            ReadOnlySpan<float> features = rows.Features.AsSpan(row * width, width);
            float label = target.IsClassification ? (float)rows.Targets[row] : target.Standardize(rows.Targets[row]);
            sinks[split](features, label);
            if (split > 0) return;
            uint sum = BitOperations.Crc32C(checksum, BitConverter.SingleToUInt32Bits(label));
            foreach (uint bits in MemoryMarshal.Cast<float, uint>(features)) sum = BitOperations.Crc32C(sum, bits);
            checksum = sum;
        }
    }

    /// <summary>Returns the splits as tensors, with the order and checksum that they would have if streamed; null if empty.</summary>
    /// <param name="preprocessor">Encoded the rows.</param>
    /// <param name="counts">The number of rows of each split.</param>
    /// <param name="fill">Passes all rows to the sinks, and returns their checksum.</param>
    public static InMemoryDataset?[] Load(TablePreprocessor preprocessor, int[] counts, Func<RowSink[], uint> fill)
    {
        using var scope = NewDisposeScope();
        Builder[] builders = Array.ConvertAll(counts, count => new Builder(preprocessor.Width, count));
        uint checksum = fill(Array.ConvertAll(builders, static builder => (RowSink)builder.Add));
        return Array.ConvertAll(builders, builder => builder.Build(preprocessor.Target.IsClassification ? int64 : float32, checksum));
    }

    public static InvalidDataException Changed() => new("the data changed while it was being read: wait until it is complete");

    /// <summary>Fills a dataset of known size, one block of rows at a time: a span cannot cover a tensor of more than 2 GiB.</summary>
    private sealed class Builder(int width, int count)
    {
        private readonly Tensor features = empty([count, width], float32);
        private readonly float[] block = new float[Math.Max(1, (1 << 16) / width) * width];
        private readonly float[] labels = new float[count];
        private int added, stored;

        public void Add(ReadOnlySpan<float> row, float label)
        {
            row.CopyTo(block.AsSpan((added - stored) * width));
            labels[added++] = label;
            if ((added - stored) * width < block.Length && added < count) return;
            using Tensor part = features.narrow(0, stored, added - stored);
            MemoryMarshal.AsBytes(block.AsSpan(0, (added - stored) * width)).CopyTo(part.bytes);
            stored = added;
        }

        public InMemoryDataset? Build(ScalarType labelType, uint checksum)
        {
            if (count == 0) return null;
            (int rows, int rowBytes) = (count, RowFile.RowBytes(width));
            return new(features, tensor(labels).to(labelType))
            {
                Checksum = checksum,
                Order = (seed, epoch) => BlockShuffle.For(rows, rowBytes, seed, epoch),
            };
        }
    }
}
