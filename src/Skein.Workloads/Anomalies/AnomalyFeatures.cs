using Skein.Data.Preprocessing.Encoders;

namespace Skein.Workloads.Anomalies;

/// <summary>One dimension of a detector: a number, a boolean, an element of a vector, or one value of a category.</summary>
/// <param name="Column">The column.</param>
/// <param name="Index">Its place among that column's dimensions, which retraining keeps.</param>
/// <param name="Source">The place of its value in a row of <see cref="NumberFeatures.Raw"/> features.</param>
/// <param name="Noise">The variance that training assumes beyond the observed one, so that no scale collapses.</param>
internal sealed record AnomalyFeature(ColumnEncoder Column, int Index, int Source, float Noise)
{
    public float Center { get; init; }

    public float Spread { get; init; } = 1;

    /// <inheritdoc cref="NumberEncoder.LogScale"/>
    public float? LogScale { get; init; }

    /// <summary>The unscaled range of the training values; null unless this is a number.</summary>
    public (float Low, float High)? Range { get; init; }

    /// <summary>Returns an unscaled number's distance from the center, in spreads.</summary>
    public float Standardize(float value) => (NumberEncoder.OnScale(value, LogScale) - Center) / Spread;
}

/// <summary>Lists the dimensions of a table's detector.</summary>
internal static class AnomalyFeatures
{
    private const int MaxFeatures = 2048, MaxValues = 31;
    private const float Noise = 0.003f, RangeInSpreads = 4;

    // Limits the score of a rare value, which would otherwise raise the threshold above all but extreme numbers.
    private const float KnownValueNoise = 0.05f;

    /// <exception cref="InvalidDataException">There are too many, or a column has a type that a detector cannot read.</exception>
    public static AnomalyFeature[] Of(TablePreprocessor preprocessor)
    {
        AnomalyFeature[] all = [.. preprocessor.Columns.Where(column => !preprocessor.IsContext(column))
            .SelectMany(column => Of(column, preprocessor.OffsetOf(column)))];
        return all.Length <= MaxFeatures
            ? all
            : throw new InvalidDataException(
                $"the columns make {all.Length:N0} features (a category up to {MaxValues + 1}), and --task anomaly takes at most "
                + $"{MaxFeatures:N0}: leave some out with --ignore");
    }

    private static IEnumerable<AnomalyFeature> Of(ColumnEncoder column, int source) => column switch
    {
        NumberEncoder number =>
        [
            new(column, 0, source, Noise)
            {
                Center = NumberEncoder.OnScale(number.Center, number.LogScale),
                Spread = number.Spread,
                LogScale = number.LogScale,
                Range = number.Range is [var low, var high]
                    ? ((float)(low - number.Offset), (float)(high - number.Offset))
                    : Around(number.Center, number.Spread),
            },
        ],
        VectorEncoder vector => vector.Centers.Zip(vector.Spreads).Select((scale, at) => new AnomalyFeature(column, at, source + at, Noise)
        {
            Center = scale.First,
            Spread = scale.Second,
            Range = Around(scale.First, scale.Second),
        }),
        BooleanEncoder => [new(column, 0, source, KnownValueNoise)],
        // The id 0 stands for all rare and unseen values.
        CategoryEncoder category => Enumerable.Range(0, 1 + Math.Min(category.Values.Count, MaxValues))
            .Select(id => new AnomalyFeature(column, id, source, id == 0 ? Noise : KnownValueNoise)),
        _ => throw new InvalidDataException($"--task anomaly cannot read the {column.Type} column '{column.Name}'"),
    };

    private static (float, float) Around(float center, float spread) =>
        (center - (RangeInSpreads * spread), center + (RangeInSpreads * spread));
}
