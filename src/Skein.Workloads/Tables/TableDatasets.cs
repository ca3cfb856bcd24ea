using System.Runtime.InteropServices;
using Skein.Data.Preprocessing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Workloads.Tables;

/// <summary>Loads a prepared table into memory.</summary>
internal static class TableDatasets
{
    /// <summary>Returns the training, validation and test splits. Without test data, the validation rows are the test split too.</summary>
    public static TrainingData Load(PreparedTable table, int patience, CancellationToken cancellationToken)
    {
        using var scope = NewDisposeScope();
        TablePreprocessor preprocessor = table.Preprocessor;
        Builder training = new(preprocessor, table.Split.TrainingRows), validation = new(preprocessor, table.Split.ValidationRows);
        foreach ((EncodedRows rows, bool[] isHeldOut) in table.Read())
        {
            cancellationToken.ThrowIfCancellationRequested();
            for (int row = 0; row < isHeldOut.Length; row++) (isHeldOut[row] ? validation : training).Add(rows, row);
        }

        Builder? test = table.TestData is null ? null : new(preprocessor, table.TestRows);
        foreach (EncodedRows rows in table.TestData is null ? [] : preprocessor.Read(table.TestData))
        {
            cancellationToken.ThrowIfCancellationRequested();
            for (int row = 0; row < rows.Targets.Length; row++)
            {
                if (!preprocessor.Target.IsClassification || rows.Targets[row] >= 0) test!.Add(rows, row);
            }
        }

        InMemoryDataset heldOut = validation.Build();
        return new TrainingData(training.Build(), test?.Build() ?? heldOut)
        {
            Validation = new(heldOut) { Patience = patience, KeepBest = true },
            Target = preprocessor.Target,
        };
    }

    /// <summary>Fills a dataset of known size, one block of rows at a time: a span cannot cover a tensor of more than 2 GiB.</summary>
    private sealed class Builder(TablePreprocessor preprocessor, long count)
    {
        private readonly Tensor features = empty([count, preprocessor.Width], float32);
        private readonly float[] block = new float[Math.Max(1, (1 << 16) / preprocessor.Width) * preprocessor.Width];
        private readonly float[] labels = new float[count];
        private int added, stored;

        public void Add(EncodedRows rows, int row)
        {
            if (added == count) throw Changed();
            int width = preprocessor.Width;
            rows.Features.AsSpan(row * width, width).CopyTo(block.AsSpan((added - stored) * width));
            labels[added++] = preprocessor.Target.IsClassification ? (float)rows.Targets[row] : preprocessor.Target.Standardize(rows.Targets[row]);
            if ((added - stored) * width < block.Length && added < count) return;
            using Tensor part = features.narrow(0, stored, added - stored);
            MemoryMarshal.AsBytes(block.AsSpan(0, (added - stored) * width)).CopyTo(part.bytes);
            stored = added;
        }

        public InMemoryDataset Build() =>
            added == count ? new(features, tensor(labels).to(preprocessor.Target.IsClassification ? int64 : float32)) : throw Changed();

        private static InvalidDataException Changed() => new("the data changed while it was being read: wait until it is complete");
    }
}
