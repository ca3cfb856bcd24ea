using System.Runtime.CompilerServices;

namespace Skein.Workloads.Trees;

/// <summary>Derives LightGBM's bins from a sample that depends only on the rows, and so is the same on all ranks.</summary>
internal static unsafe class TreeBins
{
    // Deriving the bins takes about 12 bytes for each sampled value.
    private const int MostSampleRows = 200_000, FewestSampleRows = 5000, MostSampleValues = 6 << 20;

    // LightGBM takes only the values beyond this, and NaN. It counts the others as zeros.
    private const float LargestZero = 1e-35f;

    /// <summary>Returns a dataset that has the bins, but no rows. The caller frees it.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static nint Derive(BoosterPlan plan)
    {
        int count = plan.Model.Features.Count, row = 0;
        int wanted = plan.Settings.SampleRows ?? Math.Clamp(MostSampleValues / count, FewestSampleRows, MostSampleRows);
        int rows = Math.Min(plan.Training.Count, wanted);

        // Each feature's values and their rows, [count, rows]. The pages that a sparse feature leaves untouched take no memory.
        double[] values = GC.AllocateUninitializedArray<double>(checked(rows * count));
        int[] places = GC.AllocateUninitializedArray<int>(values.Length), filled = new int[count];
        foreach ((ReadOnlyMemory<float> batch, _) in plan.Training.Read(plan.Training.Spread(rows), plan.Model))
        {
            for (ReadOnlySpan<float> rest = batch.Span; !rest.IsEmpty; rest = rest[count..], row++)
            {
                for (int feature = 0; feature < count; feature++)
                {
                    if (Math.Abs(rest[feature]) <= LargestZero) continue;
                    int at = (feature * rows) + filled[feature]++;
                    (values[at], places[at]) = (rest[feature], row);
                }
            }
        }

        fixed (double* firstValue = values)
        fixed (int* firstPlace = places)
        {
            LightGbm.Check(LightGbm.CreateDataset(
                Starts((nint)firstValue, sizeof(double)), Starts((nint)firstPlace, sizeof(int)), count, filled, rows, rows, rows,
                plan.Parameters(), out nint bins));
            return bins;
        }

        nint[] Starts(nint first, int size) => [.. Enumerable.Range(0, count).Select(feature => first + ((nint)feature * rows * size))];
    }
}
