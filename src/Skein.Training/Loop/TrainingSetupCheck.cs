using System.Globalization;
using Skein.Collectives;
using Skein.Training.Data;

namespace Skein.Training;

/// <summary>
/// The settings that ranks which train together have to share, besides the model: without that each would go its own way, unnoticed.
/// </summary>
internal static class TrainingSetupCheck
{
    /// <summary>
    /// Compares the data, by their number and a few samples, and the settings. Every rank calls it, and it is cheap.
    /// </summary>
    /// <exception cref="InvalidOperationException">Something differs: on every rank, or where ranks come and go on the one.</exception>
    public static void Check<TBatch>(Strategy strategy, Dataset<TBatch> data, params IEnumerable<(string What, object? Value)> settings) =>
        Check(strategy, data.IsOfThisRank ? settings : [.. settings, ("the number of samples", data.Count), ("the data", data.Digest())]);

    /// <inheritdoc cref="Check{TBatch}"/>
    public static void Check(Strategy strategy, params IEnumerable<(string What, object? Value)> settings)
    {
        string[] facts = [.. settings.Select(
            static setting => string.Create(CultureInfo.InvariantCulture, $"{setting.What}\t{setting.Value ?? "none"}"))];
        if (strategy.Others.FindDifference(facts) is not { } difference) return;
        throw new InvalidOperationException(
            $"the ranks' training setups differ: {difference}; use the same data and settings on every rank");
    }

    /// <summary>Returns each rank's number of samples, or a single number if all ranks have the same dataset. Collective.</summary>
    public static int[] AllGatherSampleCounts<TBatch>(Strategy strategy, Dataset<TBatch> data)
    {
        if (data.Division is { } division)
        {
            if (strategy.Queue is not null && strategy.WorldSize < division.Ranks)
            {
                throw new PeerLostException("a worker was lost with its share of the data: resume the job");
            }

            return (division.Rank, division.Ranks) == (strategy.Rank, strategy.WorldSize)
                ? [.. Enumerable.Range(0, division.Ranks).Select(rank => division.RangeOf(rank).Count)]
                : throw new InvalidOperationException(
                    $"the data was loaded for rank {division.Rank} of {division.Ranks}, but this is rank {strategy.Rank} of "
                    + $"{strategy.WorldSize}: load it again");
        }

        if (!data.IsOfThisRank) return [data.Count];
        CheckSynchronous(strategy, "per-rank datasets");
        var counts = new double[strategy.WorldSize + 1];
        (counts[strategy.Rank], counts[^1]) = (data.Count, 1);
        strategy.Sum(counts);
        // Ranks that hold parts of one model replica have the same samples.
        double copies = counts[^1] / strategy.WorldSize;
        return [.. counts.SkipLast(1).Select(count => (int)(count / copies))];
    }

    /// <exception cref="NotSupportedException">The ranks do not synchronize in every step, which the feature requires.</exception>
    public static void CheckSynchronous(Strategy strategy, string feature)
    {
        if (strategy.WorldSize == 1 || strategy.Others.Groups.Any()) return;
        throw new NotSupportedException(
            $"{strategy.GetType().Name} does not synchronize the ranks in every step, which {feature} require: " +
            $"pass the same {nameof(Dataset)} on every rank");
    }
}
