using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Workloads.Trees;

/// <summary>Encoded rows that trees are fitted to or stopped by. It owns nothing.</summary>
/// <param name="Data">The rows, in memory or streamed.</param>
/// <param name="Indices">The rows to use; null for all.</param>
internal sealed record TreeRows(Dataset<(Tensor Features, Tensor Labels)> Data, long[]? Indices = null)
{
    private const int BatchValues = 1 << 18;

    public int Count => Indices?.Length ?? Data.Count;

    /// <summary>Limits a regression's labels to its target's range, so that a few extreme ones do not decide a model.</summary>
    public static Tensor Clamp(Tensor labels, Target target) =>
        target is { Low: { } low, High: { } high } ? labels.clamp(target.Standardize(low), target.Standardize(high)) : labels;

    /// <summary>Returns the positions of one row from each of <paramref name="count"/> equal stretches of the rows.</summary>
    public IEnumerable<long> Spread(int count) => Enumerable.Range(0, count).Select(index =>
    {
        long start = (long)index * Count / count, end = (index + 1L) * Count / count;
        return start + (long)(ValidationSplit.Mix((ulong)index) % (ulong)(end - start));
    });

    /// <summary>Returns the positions of a rank's rows: stretches from all over the table, so that a sorted one is shared fairly.</summary>
    public IEnumerable<long> ShareOf(int rank, int ranks)
    {
        long stretch = Math.Clamp(Count / (8 * ranks), 1, 4096);
        for (long start = rank * stretch; start < Count; start += ranks * stretch)
        {
            for (long row = start; row < Math.Min(start + stretch, Count); row++) yield return row;
        }
    }

    /// <summary>Returns the encoded rows and the labels at some positions.</summary>
    public (Tensor Features, Tensor Labels) Gather(long[] positions) =>
        Data.Gather(Indices is null ? positions : Array.ConvertAll(positions, position => Indices[position]), CPU);

    /// <summary>Reads rows in batches. The memory of a batch is reused for the next.</summary>
    /// <returns>The trees' features [n, count], and the labels [n] as <see cref="TreeLoss"/> takes them.</returns>
    public IEnumerable<(ReadOnlyMemory<float> Features, float[] Labels)> Read(IEnumerable<long> positions, TreeModel model)
    {
        TreeFeatures features = model.Features;
        int batch = Math.Clamp(BatchValues / Math.Max(features.Count, features.Width), 1, Math.Max(1, Count));
        var values = new float[batch * features.Count];
        foreach (long[] rows in positions.Chunk(batch))
        {
            yield return (values.AsMemory(0, rows.Length * features.Count), Extract(rows));
        }

        float[] Extract(long[] rows)
        {
            using var scope = NewDisposeScope();
            (Tensor encoded, Tensor labels) = Gather(rows);
            features.Extract(TreeModel.ValuesOf(encoded.contiguous()), values);
            Target target = model.Target;
            if (target.Labels.Count == 2) labels = labels.eq(target.PositiveClass);
            return TreeModel.ValuesOf(Clamp(labels, target).to(float32).contiguous()).ToArray();
        }
    }
}
