using Skein.Data.Prediction;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Looks for signs that the shared model contradicts a site's labels. It sends nothing.</summary>
internal static class ModelChecks
{
    private const int MostRows = 2000, FewestOfClass = 5;

    // In standard errors: predictions that are unrelated to the labels fall below it once in 160 times.
    private const double WorstAgreement = -2.5;

    private const double UnlearnedProbability = 0.01, UnlearnedShare = 0.1;

    /// <summary>Returns warnings if the model is worse than chance, or has not learned one of the site's classes.</summary>
    public static IEnumerable<Notice> Run(PooledScoring scoring, Target target, nn.Module<Tensor, Tensor> model, SiteRows rows)
    {
        ScoredRow[] tested = rows.Test is null ? [] : Predict(scoring, model, rows.Test);
        ScoredRow[] all = [.. tested, .. Predict(scoring, model, rows.Train)];

        // Test rows alone are few, and training rows may have been memorized.
        if (MeasureAgreement(tested, target) < WorstAgreement || MeasureAgreement(all, target) < WorstAgreement)
        {
            yield return new(NoticeCode.SiteDifference,
                $"the shared model is worse than chance on this site's rows: check whether '{target.Name}' is inverted or has other codes");
        }

        if (!target.IsClassification) yield break;
        foreach (IGrouping<int, ScoredRow> same in all.GroupBy(static row => (int)row.Truth))
        {
            double probability = same.Average(row => row.Prediction[same.Key]);
            double least = Math.Min(UnlearnedProbability, UnlearnedShare * same.Count() / all.Length);
            if (same.Count() < FewestOfClass || probability >= least) continue;
            yield return new(NoticeCode.RareClass,
                $"the shared model has not learned the class '{target.Labels[same.Key]}', whose rows here get a probability of "
                + $"{probability:G2}: if this site joined late, ask for a --new-run that waits for all sites with --clients");
        }
    }

    private static ScoredRow[] Predict(PooledScoring scoring, nn.Module<Tensor, Tensor> model, InMemoryDataset rows)
    {
        int count = Math.Min(rows.Count, MostRows);
        using InMemoryDataset sample = rows.Subset([.. Enumerable.Range(0, count).Select(row => (long)row * rows.Count / count)]);
        List<ScoredRow> scored = [];
        scoring.Predict(model, sample, (_, prediction, truth) => scored.Add(new(prediction.ToArray(), truth)));
        return [.. scored];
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

    private sealed record ScoredRow(float[] Prediction, double Truth);
}
