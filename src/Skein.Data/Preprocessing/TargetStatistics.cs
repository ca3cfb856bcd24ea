using System.Globalization;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Data.Preprocessing;

/// <summary>Chooses the scale of a regression's target from its training values.</summary>
internal static class TargetStatistics
{
    /// <summary>An extreme value is so many times as far from the middle as all others.</summary>
    public const double ExtremeGap = 10;

    private const double MaxExtremeShare = 0.01;

    // Relative to its magnitude, a narrower range has fewer than about 16 values in float32.
    private const double CoarsestRange = 1e-6;

    // That of a log-normal amount whose logarithm has a standard deviation of 2/3.
    private const double SkewRatio = 3;

    /// <summary>Warns of values that would ruin a regression, and returns the target with limits for the extreme ones.</summary>
    /// <param name="target">A regression's target.</param>
    /// <param name="values">All of its values. An extreme one among the validation rows would decide when training stops.</param>
    /// <param name="warnings">Receives the warnings.</param>
    public static Target Check(Target target, NumberSketch values, List<Notice> warnings)
    {
        CheckRange(target, values, warnings);
        // The bulk is that of the distinct values, so one common value, such as the zero of most insurance claims, can lie outside it.
        if (values.FindBulk(ExtremeGap) is not var (low, high, outside) || outside > values.Count / 2) return target;
        string extreme = Format((double)values.Maximum - high > (double)low - values.Minimum ? values.Maximum : values.Minimum);
        bool clamps = AreFew(outside, values.Count);
        warnings.Add(NoticeCode.TargetRange,
            $"{Plural.Count(outside, "value")} of '{target.Name}', such as {extreme}, "
            + $"{Plural.Choose(outside, "is an extreme outlier", "are extreme outliers")}: "
            + $"all others lie between {Format(low)} and {Format(high)}. "
            + $"{(clamps ? "Training clamps them to that range" : "They will dominate the training")}, and the metrics count them in full; "
            + "if they are errors or placeholders, remove their rows");
        return clamps ? target with { Low = low, High = high } : target;
    }

    /// <summary>Returns whether so many outliers are clamped. A larger share may be a real group of rows.</summary>
    public static bool AreFew(long outliers, long rows) => outliers <= Math.Max(2, MaxExtremeShare * rows);

    /// <summary>Refuses values of which the model could predict hardly any, or not a large part.</summary>
    /// <exception cref="InvalidDataException">They have too many digits, or the initial model cannot predict their sign.</exception>
    public static void RefuseUnreachable(Target target, NumberSketch values)
    {
        if (values.Maximum - values.Minimum < CoarsestRange * Math.Abs(values.Minimum))
        {
            throw new InvalidDataException(
                $"the values of the target '{target.Name}' differ only after their sixth digit, but predictions have 7 significant digits: "
                + $"subtract a constant, such as {Format(values.Minimum)}, from the column");
        }

        if (!target.IsSkewed) return;
        long negative = values.Buckets().Where(static bucket => bucket.Value < 0).Sum(static bucket => bucket.Count);
        if (AreFew(negative, values.Count)) return;
        throw new InvalidDataException(
            $"the target '{target.Name}' has {Plural.Count(negative, "negative value")}, which the initial model cannot predict: train "
            + "without --init-from");
    }

    /// <summary>Warns of a range of values that the model predicts coarsely, or of a few that it cannot predict.</summary>
    public static void CheckRange(Target target, NumberSketch values, List<Notice> warnings)
    {
        if (values.IsNarrow() && values.Maximum - values.Minimum < 10 * NumberSketch.NarrowestRange * Math.Abs(values.Minimum))
        {
            warnings.Add(NoticeCode.TargetRange,
                $"the values of '{target.Name}' are all close to {Format(values.Minimum)}, but predictions have only 7 "
                + "significant digits: subtract a constant from the column");
        }

        if (target is { IsSkewed: true } && values.Minimum < 0)
        {
            warnings.Add(NoticeCode.TargetRange,
                $"'{target.Name}' has negative values, which the initial model cannot predict: train without --init-from");
        }
    }

    /// <summary>Returns the target with the scale of its clamped values. Without their sketch it does not count as skewed.</summary>
    public static Target Scale(Target target, NumberSketch? sketch, float mean, float deviation) =>
        sketch is { Minimum: >= 0 } && mean > 0 && sketch.IsSkewed(SkewRatio)
            ? target with { IsSkewed = true, Spread = mean, Mean = mean }
            : target with { Center = mean, Spread = deviation > 0 ? deviation : 1 };

    private static string Format(float value) => value.ToString(CultureInfo.InvariantCulture);
}
