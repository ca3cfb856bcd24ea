using Skein.Data.Prediction;
using Skein.Jobs.Federated.Scoring;
using Skein.Training.Data;

namespace Skein.Jobs.Federated.Sites;

/// <summary>Looks for signs that the shared model contradicts a site's labels. It sends nothing.</summary>
/// <remarks>
/// A model that has learned nothing is worse than chance at about half of the sites, and one site's rows cannot tell that from wrong codes.
/// A real difference between populations can also cause <c>site-difference</c>. The warning <c>rare-class</c> means that the model has not
/// learned one of the site's classes, for example because the site joined a run of trees too late for its rows to be used.
/// </remarks>
internal static class ModelChecks
{
    private const int MaxRows = 2000, FewestOfClass = 5, RareRows = 100;

    // In standard errors: predictions that are unrelated to the labels fall below it once in 160 times.
    private const double WorstAgreement = -2.5;

    private const double UnlearnedProbability = 0.01, UnlearnedShare = 0.1;

    /// <summary>Returns warnings if the model is worse than chance, or has not learned one of the site's classes.</summary>
    public static IEnumerable<Notice> Run(Target target, SiteRows rows, Action<InMemoryDataset, RowAction> predict, bool growsTrees)
    {
        ScoredRow[] tested = rows.Test is null ? [] : PredictSample(target, rows.Test, predict);
        ScoredRow[] all = [.. tested, .. PredictSample(target, rows.Train, predict)];

        // Test rows alone are few, and training rows may have been memorized.
        if (MeasureAgreement(tested, target) < WorstAgreement || MeasureAgreement(all, target) < WorstAgreement)
        {
            yield return new(NoticeCode.SiteDifference,
                "the shared model is worse than chance on this site's rows. If it is no better at the other sites, the training has "
                + $"failed; otherwise check whether '{target.Name}' is inverted or has other codes here");
        }

        if (!target.IsClassification) yield break;
        double allRows = all.Sum(static row => row.Weight);
        foreach (IGrouping<int, ScoredRow> same in all.GroupBy(static row => (int)row.Truth))
        {
            double probability = same.Average(row => row.Prediction[same.Key]);
            double min = Math.Min(UnlearnedProbability, UnlearnedShare * same.Sum(static row => row.Weight) / allRows);
            if (same.Count() < FewestOfClass || probability >= min) continue;
            yield return new(NoticeCode.RareClass,
                $"the shared model has not learned the class '{target.Labels[same.Key]}', whose rows here get a probability of "
                + $"{probability:G2}"
                + (growsTrees ? ": if this site joined late, ask for a --new-run that waits for all sites with --clients" : ""));
        }
    }

    /// <summary>Raises a site's warnings about the shared model, unless the run shows that its noise explains them.</summary>
    /// <param name="doubts">The warnings.</param>
    /// <param name="model">The shared model, whose calibration tells how it ranks the rows of all sites.</param>
    /// <param name="drownsModel">Whether the coordinator has warned of the noise.</param>
    public static void Report(Notice[] doubts, ModelDescription model, bool drownsModel)
    {
        if (doubts is []) return;
        if (drownsModel || model.ReadTarget().Calibration?.Scale <= CalibrationFit.MinScale)
        {
            string cause = drownsModel ? "as the warning about the noise has predicted" : "and is no better over all sites' rows";
            NoticeLog.Raise(NoticeCode.AtChance, $"the shared model fails on this site's rows, {cause}: do not use it");
            return;
        }

        Array.ForEach(doubts, NoticeLog.Raise);
    }

    private static ScoredRow[] PredictSample(Target target, InMemoryDataset rows, Action<InMemoryDataset, RowAction> predict)
    {
        int fewest = Math.Clamp(MaxRows / target.Width, FewestOfClass, RareRows);
        List<(long Row, double Weight)> chosen = [];
        foreach (int[] members in GroupByClass(target, rows))
        {
            int proportional = (int)((long)MaxRows * members.Length / rows.Count);
            long[] places = SpreadRows.Choose(members.Length, Math.Max(fewest, proportional));
            foreach (long place in places) chosen.Add((members[place], (double)members.Length / places.Length));
        }

        using InMemoryDataset sample = rows.Subset([.. chosen.Select(static one => one.Row)]);
        List<ScoredRow> scored = [];
        predict(sample, (row, prediction, truth) => scored.Add(new(prediction.ToArray(), truth, chosen[(int)row].Weight)));
        return [.. scored];
    }

    /// <summary>Returns the rows of each class; all rows together if there are no classes in memory.</summary>
    private static int[][] GroupByClass(Target target, InMemoryDataset rows)
    {
        if (rows.Count == 0) return [];
        IEnumerable<int> all = Enumerable.Range(0, rows.Count);
        if (!target.IsClassification || !rows.IsInMemory) return [[.. all]];
        using var scope = NewDisposeScope();
        (double[] classes, _) = RowLabels.Read(rows.Labels.to(CPU, copy: true), target);
        return [.. all.GroupBy(row => classes[row]).Select(static same => same.ToArray())];
    }

    /// <summary>Returns the covariance of predictions and labels, in its standard errors under chance; NaN if one is constant.</summary>
    private static double MeasureAgreement(ScoredRow[] rows, Target target)
    {
        if (rows is []) return double.NaN;
        double covariance = 0;
        double variance = 0;

        // The second of two classes repeats the first.
        foreach (int output in Enumerable.Range(0, target.Width == 2 ? 1 : target.Width))
        {
            double[] predicted = Center(row => row.Prediction[output]);
            double[] actual = Center(row => !target.IsClassification ? row.Truth : row.Truth == output ? 1 : 0);
            covariance += Dot(predicted, actual);
            variance += Dot(predicted, predicted) * Dot(actual, actual) / rows.Length;
        }

        return covariance / Math.Sqrt(variance);

        double[] Center(Func<ScoredRow, double> read)
        {
            double mean = rows.Average(read);
            return Array.ConvertAll(rows, row => read(row) - mean);
        }

        static double Dot(double[] first, double[] second) => first.Zip(second, static (one, other) => one * other).Sum();
    }

    /// <summary>A sampled row, whose weight is the number of rows for which it stands.</summary>
    private sealed record ScoredRow(float[] Prediction, double Truth, double Weight);
}
