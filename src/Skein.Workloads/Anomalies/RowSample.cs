using Skein.Data;
using Skein.Training.Data;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Anomalies;

/// <summary>Draws the same training rows on any number of ranks.</summary>
internal static class RowSample
{
    /// <summary>Returns the raw features of at most so many rows, on every rank. Collective.</summary>
    public static float[] Of(Dataset<(Tensor Features, Tensor Labels)> rows, int most, ReadingGroup peers)
    {
        if (most == 0) return [];
        using var scope = NewDisposeScope();
        return rows.Collect(Places(rows.Count, most), peers).Features.data<float>().ToArray();
    }

    /// <summary>Returns a random row from each of at most so many ranges. A fixed stride could meet only one machine or hour.</summary>
    public static long[] Places(int rows, int most)
    {
        (var random, int count) = (new Random(0), Math.Min(rows, most));
        return [.. Enumerable.Range(0, count).Select(at => random.NextInt64((long)at * rows / count, (at + 1L) * rows / count))];
    }
}
