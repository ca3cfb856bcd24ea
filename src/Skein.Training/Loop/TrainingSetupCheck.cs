using System.Globalization;
using Skein.Training.Data;

namespace Skein.Training.Loop;

/// <summary>Checks that all ranks train with the same data and settings. Otherwise the ranks would silently diverge.</summary>
internal static class TrainingSetupCheck
{
    /// <summary>
    /// Compares the ranks' settings, their number of samples, and a digest of a few samples. Every rank calls it, and it is cheap.
    /// </summary>
    /// <exception cref="InvalidOperationException">
    /// The ranks differ. All ranks throw, except in a job whose ranks can join and leave, where only the rank that differs throws.
    /// </exception>
    public static void Check<TBatch>(Strategy strategy, Dataset<TBatch> data, params IEnumerable<(string What, object? Value)> settings) =>
        Check(strategy, data.IsOfThisRank ? settings : [.. settings, ("the number of samples", data.Count), ("the data", data.Digest())]);

    /// <inheritdoc cref="Check{TBatch}"/>
    public static void Check(Strategy strategy, params IEnumerable<(string What, object? Value)> settings)
    {
        string[] facts = [.. settings.Select(
            static setting => string.Create(CultureInfo.InvariantCulture, $"{setting.What}\t{setting.Value ?? "none"}"))];
        if (strategy.Others.FindDifference(facts) is not { } difference) return;
        string advice = strategy.SetupRemedy is { } remedy ? $". {remedy}" : "";
        throw new InvalidOperationException(
            $"the ranks' training setups differ: {difference}; use the same data and settings on every rank{advice}");
    }

    /// <summary>Returns each rank's number of samples, or a single number if all ranks have the same dataset. Collective.</summary>
    public static int[] AllGatherSampleCounts<TBatch>(Strategy strategy, Dataset<TBatch> data)
    {
        // A sharded dataset already knows the size of every rank's shard.
        if (data.RowPartition is { } division)
        {
            if (strategy.Queue is not null && strategy.WorldSize < division.Ranks)
            {
                throw new PeerLostException("a worker was lost with its share of the data: resume the job");
            }

            if (division.Rank != strategy.Rank || division.Ranks != strategy.WorldSize)
            {
                throw new InvalidOperationException(
                    $"the data was loaded for rank {division.Rank} of {division.Ranks}, but this is rank {strategy.Rank} of "
                    + $"{strategy.WorldSize}: load it again");
            }

            return [.. Enumerable.Range(0, division.Ranks).Select(rank => division.RangeOf(rank).Count)];
        }

        if (!data.IsOfThisRank) return [data.Count];
        CheckSynchronous(strategy, "per-rank datasets");
        // One slot for each data-parallel rank, and a last slot that counts the processes.
        var counts = new double[strategy.WorldSize + 1];
        (counts[strategy.Rank], counts[^1]) = (data.Count, 1);
        strategy.Sum(counts);
        // With model parallelism, all processes of one model replica have the same samples, which must count only once.
        double copies = counts[^1] / strategy.WorldSize;
        return [.. counts.SkipLast(1).Select(count => (int)(count / copies))];
    }

    /// <summary>Checks that the strategy supports a feature that needs a collective in every step.</summary>
    /// <exception cref="NotSupportedException">The ranks do not synchronize in every step, which the feature requires.</exception>
    public static void CheckSynchronous(Strategy strategy, string feature)
    {
        if (strategy.WorldSize == 1 || strategy.Others.Groups.Count > 0) return;
        throw new NotSupportedException(
            $"{strategy.GetType().Name} does not synchronize the ranks in every step, which {feature} require: " +
            $"pass the same {nameof(Dataset)} on every rank");
    }
}
