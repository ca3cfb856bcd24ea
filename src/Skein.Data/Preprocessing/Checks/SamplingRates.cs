using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Preprocessing.Checks;

/// <summary>
/// The rates at which a check samples rows, which are higher for a rare outcome. An outcome is a class. A regression has two: its median,
/// such as a claim of 0, and any other value.
/// </summary>
internal sealed class SamplingRates
{
    private readonly long[] intervals;
    private readonly NumberSketch? numbers;
    private readonly float median;

    /// <summary>Chooses the rates from the counts of all ranks.</summary>
    /// <param name="draft">A table whose target is known.</param>
    /// <param name="interval">One in so many rows of a common outcome is taken.</param>
    /// <param name="rareRows">The rows to take of each outcome, or fewer if that would more than double the sample.</param>
    public SamplingRates(TableDraft draft, long interval, int rareRows)
    {
        long rows = draft.ClassRows.Sum();
        long[] outcomeRows = draft.ClassRows;
        if (!draft.Target.IsClassification)
        {
            numbers = draft.Get<TargetCensus>().Numbers;
            median = numbers.Quantiles(0.5)[0];
            outcomeRows = [rows, rows - numbers.Buckets().Where(bucket => bucket.Value == median).Sum(static bucket => bucket.Count)];
        }

        long wanted = Math.Clamp(rows / interval / outcomeRows.Length, 1, rareRows);
        intervals = Array.ConvertAll(outcomeRows, count => count == 0 ? interval : Math.Min(interval, 1 + (count / wanted)));
    }

    public bool AreEqual => intervals.Min() == intervals.Max();

    /// <summary>Returns the number of rows for which a sampled one with this target stands.</summary>
    public long GetInterval(double target)
    {
        if (numbers is null) return intervals[(int)target];
        return intervals[numbers.ShareBucket((float)target, median) ? 0 : 1];
    }
}
