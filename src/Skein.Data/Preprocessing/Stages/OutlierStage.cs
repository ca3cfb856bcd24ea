using System.Globalization;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>Gives a regression's target limits from its training rows, and names the outliers among all rows.</summary>
/// <remarks>
/// Outliers are up to 20 targets that hold three quarters of the variance and break the trend of the tail, or that lie beyond a tenfold
/// gap. Federations and BERT models use only the test for a gap. Training clamps the outliers if they are at most 1% of the rows, and the
/// metrics count them fully. Without outliers, a note says if a few rows hold half of the variance.
/// </remarks>
internal sealed class OutlierStage : StatisticStage<TargetExtremes>
{
    private const int MaxPlaces = 3, FewestRows = 200;
    private const double MinShareOfRow = 0.1, MinShareTogether = 0.5;

    public override TablePass Pass => TablePass.Screening;

    protected override IEnumerable<TargetExtremes> CreateStatistics(TableDraft draft) =>
        draft.Plan.Rules.TestsTailsForOutliers && !draft.Target.IsClassification ? [new()] : [];

    protected override void Apply(TableDraft draft, TargetExtremes[] statistics)
    {
        if (statistics is not [{ Training: { Count: > 0 } training } extremes]) return;
        NumberSketch all = draft.Get<TargetCensus>().Numbers;
        (float Low, float High, long Outside)? ofTraining = FindBulk(training);
        if ((FindBulk(all) ?? ofTraining) is not var (low, high, outside))
        {
            NoteDominantRows(draft, all, extremes);
            return;
        }

        // The full range changes no training row, but keeps a held-out outlier from deciding when training stops.
        (float min, float max, long clamped) = ofTraining ?? (training.Minimum, training.Maximum, 0);
        if (TargetStatistics.AreFew(clamped, training.Count)) draft.Set(draft.Target with { Low = min, High = max });

        (double Value, string Place)[] rows = extremes.ListFarthest(low, high, outside);
        bool clamps = Array.TrueForAll(rows, row => (float)draft.Target.Clamp(row.Value) != (float)row.Value);
        string option = rows.Length == outside ? SuggestOption(draft, rows.Select(static row => row.Value)) : "";
        draft.Notices.Add(NoticeCode.TargetRange, string.Create(CultureInfo.InvariantCulture,
            $"{Plural.Count(outside, "value")} of '{draft.Target.Name}' "
            + $"{Plural.Choose(outside, "is an extreme outlier", "are extreme outliers")} ({FormatPlaces(rows)}): "
            + $"all others lie between {low} and {high}. {(clamps ? "Training clamps them" : "They will dominate the training")}, and the "
            + $"metrics count them in full; if they are errors or placeholders, remove their rows{option}"));
    }

    // A heavy tail can have such rows too, so only the user can tell whether they belong.
    private static void NoteDominantRows(TableDraft draft, NumberSketch all, TargetExtremes extremes)
    {
        (double mean, double deviation) = all.Moments();
        if (all.Count < FewestRows || deviation == 0) return;
        (double Value, string Place)[] farthest = extremes.ListFarthest((float)mean, (float)mean, Outliers.MaxRows);
        (double Value, string Place)[] rows = Array.FindAll(farthest, row => ShareOfVariance(row.Value) >= MinShareOfRow);
        if (rows.Sum(row => ShareOfVariance(row.Value)) < MinShareTogether) return;
        draft.Notices.Add(NoticeCode.ScoreCaveat,
            $"most of the variance of '{draft.Target.Name}' comes from {Plural.Count(rows.Length, "row")} ({FormatPlaces(rows)}), which "
            + "can dominate the training and the metrics: if the model need not predict such values, remove their rows"
            + SuggestOption(draft, rows.Select(static row => row.Value)));

        double ShareOfVariance(double value) => Math.Pow((value - mean) / deviation, 2) / all.Count;
    }

    private static string FormatPlaces((double Value, string Place)[] rows)
    {
        string places = string.Join("; ", rows.Take(MaxPlaces).Select(static row => $"{Format(row.Value)} in {row.Place}"));
        return rows.Length > MaxPlaces ? $"{places}; …" : places;
    }

    // One common value, such as the zero of most insurance claims, can lie far from all others.
    private static (float Low, float High, long Outside)? FindBulk(NumberSketch values) =>
        Outliers.FindBulk(values) is { } bulk && bulk.Outside <= values.Count / 2 ? bulk : null;

    // --missing matches only plain numbers, and does so in every column.
    private static string SuggestOption(TableDraft draft, IEnumerable<double> outliers)
    {
        double[] values = [.. outliers.Distinct()];
        bool isPlain = draft.Profile.Reading.Find(draft.Target.Name) is { Unit: null, Signs: null, DecimalMark: null, HasTimes: false };
        if (!isPlain || values.Contains(0)) return "";
        string list = string.Join(',', draft.Table.Options.Missing.Concat(values.Select(Format)));
        return $", or pass --missing {ShellWord.Quote(list)} --skip-bad-rows";
    }

    private static string Format(double value) => value.ToString(CultureInfo.InvariantCulture);
}
