using System.Runtime.CompilerServices;
using Skein.Workloads.Trees.Federated;

namespace Skein.Workloads.Trees;

/// <summary>Derives LightGBM's bins from a sample that depends only on the rows, and so is the same on all ranks.</summary>
internal static unsafe class TreeBins
{
    // A sampled value is held as a float and as a double.
    private const int SampledValueBytes = sizeof(float) + sizeof(double);
    private const int MaxSampleRows = 200_000, FewestSampleRows = 5000, MaxSampleValues = 6 << 20;

    // LightGBM takes only the values beyond this, and NaN. It counts the others as zeros.
    private const float LargestZero = 1e-35f;

    /// <summary>Returns a dataset that has the bins, but no rows. The caller frees it. Collective.</summary>
    public static nint Derive(BoosterPlan plan)
    {
        int count = plan.Model.Features.Count;
        int rows = Math.Min(plan.Training.PooledCount, CountWantedRows(count, plan.Settings));
        IEnumerable<long> sample = plan.Training.Spread(plan.Sites is null ? rows : plan.Training.Count);
        long[] own = plan.Training.Data.RowPartition is null ? plan.Peers.ShareOf([.. sample]) : [.. sample.Where(plan.Training.Owns)];
        var filled = new int[count];
        int[]? groups = plan.Training.Groups is null ? null : new int[checked(own.Length * count)];
        float[] read = plan.Peers.Together(() => ReadColumns(plan, own, filled, groups));
        Memory<float>[] columns = [.. filled.Select((length, feature) => read.AsMemory(feature * own.Length, length))];
        Memory<int>[]? owners = groups is null ? null : [.. filled.Select((length, at) => groups.AsMemory(at * own.Length, length))];
        PooledValues? pooled = plan.Sites is null
            ? null
            : new(columns, plan.Model.Features, plan.Training.PooledCount, plan.Sites, owners, plan.Training.MinimumGroups ?? 0);

        // [count, rows]. The pages that a sparse feature leaves untouched take no memory.
        double[] values = GC.AllocateUninitializedArray<double>(checked(rows * count));
        float[] scratch = GC.AllocateUninitializedArray<float>(rows);
        for (int feature = 0; feature < count; feature++)
        {
            Span<float> column = pooled is null ? columns[feature].Span : pooled.Sample(feature, rows);
            if (plan.Peers.Size > 1)
            {
                // Every rank runs LightGBM's merge sort on all values, which is several times as fast if they come in sorted runs.
                RadixSort.Sort(column, scratch);
                column = plan.Peers.Concat(column.ToArray());
            }

            filled[feature] = column.Length;
            for (int at = 0; at < column.Length; at++) values[(feature * rows) + at] = column[at];
        }

        // Only the bundling of features, which is off, asks for the rows of the values.
        int[] places = [.. Enumerable.Range(0, rows)];
        fixed (double* firstValue = values)
        fixed (int* firstPlace = places)
        {
            LightGbm.Check(LightGbm.CreateDataset(
                Starts((nint)firstValue, sizeof(double)), Starts((nint)firstPlace, 0), count, filled, rows, rows, rows, plan.Parameters(),
                out nint bins));
            return bins;
        }

        nint[] Starts(nint first, int size) => [.. Enumerable.Range(0, count).Select(feature => first + ((nint)feature * rows * size))];
    }

    /// <summary>Returns the memory that <see cref="Derive"/> leaves as garbage.</summary>
    public static double EstimateSampleBytes(int features, double rows, TreeSettings settings) =>
        SampledValueBytes * features * CountSampledRows(features, rows, settings);

    /// <summary>Returns how many of a table's rows decide the bins.</summary>
    public static double CountSampledRows(int features, double rows, TreeSettings settings) =>
        Math.Min(rows, CountWantedRows(features, settings));

    private static int CountWantedRows(int features, TreeSettings settings) =>
        settings.SampleRows ?? Math.Clamp(MaxSampleValues / Math.Max(1, features), FewestSampleRows, MaxSampleRows);

    // Returns the values of each feature but its zeros, [count, rows], and sets their numbers and, likewise, any groups.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static float[] ReadColumns(BoosterPlan plan, long[] rows, int[] filled, int[]? groups)
    {
        float[] values = GC.AllocateUninitializedArray<float>(checked(rows.Length * filled.Length));
        int row = 0;
        foreach ((ReadOnlyMemory<float> batch, _) in plan.Training.Read(rows, plan.Model))
        {
            for (ReadOnlySpan<float> rest = batch.Span; !rest.IsEmpty; rest = rest[filled.Length..], row++)
            {
                for (int feature = 0; feature < filled.Length; feature++)
                {
                    if (Math.Abs(rest[feature]) <= LargestZero) continue;
                    int place = (feature * rows.Length) + filled[feature]++;
                    values[place] = rest[feature];
                    groups?[place] = plan.Training.GroupOf(rows[row]);
                }
            }
        }

        return values;
    }
}
