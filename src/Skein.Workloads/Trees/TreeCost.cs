using Skein.Workloads.Scheduling;

namespace Skein.Workloads.Trees;

/// <summary>Estimates the cost of boosting, by growing a few rounds on two samples of this rank's rows.</summary>
internal static class TreeCost
{
    private const int MaxSampleRows = 20_000, FewestSampleRows = 1000, MaxSampleValues = 1 << 19;

    // A fit that stops early usually ends after about so many rounds at the default learning rate, and later at a lower one.
    private const int UsualRounds = 250;

    /// <param name="preprocessor">Encoded the rows.</param>
    /// <param name="rows">The training rows of all ranks, of which this rank must own some.</param>
    /// <param name="settings">The options.</param>
    public static FitCost Measure(TablePreprocessor preprocessor, Dataset<(Tensor Features, Tensor Labels)> rows, TreeSettings settings)
    {
        LightGbm.Load();
        using var model = new TreeModel(preprocessor);
        int wanted = Math.Clamp(MaxSampleValues / model.Features.Count, FewestSampleRows, MaxSampleRows);
        int large = Math.Min(wanted, rows.Owned.Count);
        FitCost cost = MeasureSample(model, rows, large, settings);
        if (large == rows.Count || large < FewestSampleRows) return cost;

        // The search for splits takes as long for any number of rows.
        int small = large / 4;
        double added = cost.DividedSeconds - MeasureSample(model, rows, small, settings).DividedSeconds;
        double perRow = Math.Max(added / (large - small), cost.DividedSeconds / large / 4);
        return cost with { DividedSeconds = cost.DividedSeconds + (perRow * (rows.Count - large)) };
    }

    private static FitCost MeasureSample(TreeModel model, Dataset<(Tensor Features, Tensor Labels)> rows, int count, TreeSettings settings)
    {
        (int first, int owned) = rows.Owned;
        long[] chosen = [.. Enumerable.Range(0, count).Select(index => first + ((long)index * owned / count))];
        (Tensor features, Tensor labels) = rows.Gather(chosen, CPU);
        using var sample = new InMemoryDataset(features, labels);
        using var alone = FitTeams.CreateAlone();
        using var boosters = LocalBoosters.Load(new(model, new(sample), null, settings), alone.Own);
        int rounds = 0;
        double seconds = StepTimer.Measure(() =>
        {
            boosters.Grow();
            rounds++;
        });
        int max = settings.MaxRounds(stopsEarly: settings.Patience > 0);
        long usual = (long)Math.Ceiling(UsualRounds / settings.RelativeRate);
        return new(settings.Patience > 0 ? Math.Min(max, usual) : max, seconds)
        {
            Hops = (double)boosters.Network.Calls / rounds,
            Bytes = (double)boosters.Network.HistogramBytes / rounds,
        };
    }
}
