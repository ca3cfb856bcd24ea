using Skein.Data.Preprocessing.Encoders;

namespace Skein.Workloads.Anomalies;

/// <summary>The baseline: an alarm if any number is three spreads from its center, or any category is unknown. Thread-safe.</summary>
internal sealed class ColumnLimits(TablePreprocessor preprocessor)
{
    public const string Name = "a limit on each column";
    public const float Threshold = 3;

    private readonly AnomalyFeature[] features =
    [
        .. from feature in AnomalyFeatures.Of(preprocessor)
           where feature.Range is not null || feature is { Column: CategoryEncoder, Index: 0 }
           // A spike statistic is the model's own result.
           where preprocessor.Reading?.Window is not { FindsSpikes: true } window || window.Columns.Contains(feature.Column.Name)
           select feature,
    ];

    /// <summary>Returns the score of each row of raw features.</summary>
    public float[] Score(float[] rows)
    {
        var scores = new float[rows.Length / preprocessor.Width];
        for (int row = 0; row < scores.Length; row++)
        {
            foreach (AnomalyFeature feature in features)
            {
                float value = rows[(row * preprocessor.Width) + feature.Source];
                float score = feature.Range is not null ? Math.Abs(feature.Standardize(value)) : value == 0 ? Threshold : 0;
                if (score > scores[row]) scores[row] = score;
            }
        }

        return scores;
    }
}
