using System.Text.Json.Serialization;
using Skein.Data.Preprocessing;

namespace Skein.Data.Prediction;

/// <summary>What a model predicts, classes or a number, and how its outputs become predictions. Immutable.</summary>
/// <param name="Name">The target column.</param>
public sealed record Target(string Name)
{
    /// <summary>The classes in the order of the model's outputs, spelled as in the training data. Empty for regression.</summary>
    public IReadOnlyList<string> Labels { get; init; } = [];

    /// <summary>The share of each class in the training data. Empty for regression, or if it is unknown.</summary>
    public IReadOnlyList<double> Shares { get; init; } = [];

    /// <summary>Of two classes, the index of the one that F1, average precision and <see cref="Threshold"/> refer to. Default 1.</summary>
    public int PositiveClass { get; init; } = 1;

    /// <summary>
    /// Of two classes, the positive one is predicted if its probability is at least this. Null predicts the most probable class.
    /// </summary>
    public float? Threshold { get; init; }

    /// <summary>For regression, usually the training mean. The prediction is <c>output * Spread + Center</c>, in float32.</summary>
    public float Center { get; init; }

    /// <summary>For regression, usually the standard deviation of the training data. Default 1.</summary>
    public float Spread { get; init; } = 1;

    /// <summary>For regression, the mean of the training data; null if that is <see cref="Center"/>.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public float? Mean { get; init; }

    /// <summary>
    /// Whether the target is an amount: never negative, and with a long upper tail. <see cref="Center"/> is then 0 and
    /// <see cref="Spread"/> the mean, and a table's network ends in an exponential.
    /// </summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool IsSkewed { get; init; }

    /// <summary>
    /// For regression, whether no training target was negative. If true, a prediction below 0 is raised to 0. Null if that is unknown, as
    /// in the models of earlier releases.
    /// </summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public bool? IsNeverNegative { get; init; }

    /// <summary>If a few targets lay far from all others, the lowest of the others. The loss clamps targets to it.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public float? Low { get; init; }

    /// <summary>If a few targets lay far from all others, the highest of the others. The loss clamps targets to it.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public float? High { get; init; }

    /// <summary>The column that weights rows in training and in the metrics, or null. Prediction does not read it.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? WeightColumn { get; init; }

    /// <summary>The metric that early stopping, blending and the threshold optimize, such as <c>auc</c>; null for the loss.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? Metric { get; init; }

    /// <summary>Of two classes, what <see cref="Decode"/> applies to a private model's logits; null for other models.</summary>
    [JsonInclude]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal LogOddsCalibration? Calibration { get; init; }

    /// <summary>Whether there are classes.</summary>
    [JsonIgnore]
    public bool IsClassification => Labels.Count > 0;

    /// <summary>The number of values that a model returns for a row: one for each class, or 1.</summary>
    [JsonIgnore]
    public int Width => Math.Max(1, Labels.Count);

    /// <summary>Whether this stands in for the target of a task without labels.</summary>
    internal bool IsAbsent => Name == Table.NoTarget;

    internal bool IsWeighted => WeightColumn is not null;

    /// <summary>Whether the <see cref="Metric"/> depends on the threshold.</summary>
    internal bool OptimizesDecisions => Labels.Count == 2 && Metric is "f1" or "accuracy";

    internal bool HasValidCalibration => Calibration is null || (Calibration.IsValid && Labels.Count == 2);

    /// <summary>The number that a regression's baseline predicts.</summary>
    internal float Baseline => Mean ?? Center;

    /// <summary>Returns the index of the predicted class, given one row's probabilities. The first class wins a tie.</summary>
    public int Decide(ReadOnlySpan<float> probabilities)
    {
        if (Threshold is { } threshold) return probabilities[PositiveClass] >= threshold ? PositiveClass : 1 - PositiveClass;
        int best = 0;
        for (int label = 1; label < probabilities.Length; label++)
        {
            if (probabilities[label] > probabilities[best]) best = label;
        }

        return best;
    }

    /// <summary>Turns a network's outputs, <see cref="Width"/> for each row, into probabilities or unscaled numbers, in place.</summary>
    public void Decode(Span<float> outputs)
    {
        if (!IsClassification)
        {
            float min = IsNeverNegative == true ? 0 : float.NegativeInfinity;
            foreach (ref float output in outputs) output = Math.Max(min, (output * Spread) + Center);
            return;
        }

        for (int start = 0; start < outputs.Length; start += Width)
        {
            Span<float> logits = outputs.Slice(start, Width);
            Calibration?.Apply(logits, PositiveClass);
            float largest = float.NegativeInfinity;
            foreach (float logit in logits) largest = Math.Max(largest, logit);
            double sum = 0;
            foreach (ref float logit in logits) sum += logit = MathF.Exp(logit - largest);
            foreach (ref float logit in logits) logit = (float)(logit / sum);
        }
    }

    /// <summary>Returns the value that a regression network is trained to output for a true value.</summary>
    public float Standardize(double value) => (float)((value - Center) / Spread);

    /// <summary>Limits a true value to the range from <see cref="Low"/> to <see cref="High"/>.</summary>
    internal double Clamp(double value) => Math.Clamp(value, Low ?? double.MinValue, High ?? double.MaxValue);

    /// <summary>Returns the target of a model that outputs the number itself.</summary>
    internal Target Unscaled() => IsClassification ? this : this with { Center = 0, Spread = 1, Mean = Baseline, IsSkewed = false };

    /// <exception cref="ArgumentException">The properties, which may come from a damaged file, contradict each other.</exception>
    internal void Validate()
    {
        if (!HasValidCalibration) throw new ArgumentException($"the calibration of '{Name}' needs two classes and a scale above 0");
        bool areClassesValid = Labels.Count != 1 && Labels.OfType<string>().Distinct().Count() == Labels.Count
            && (Shares.Count == 0 || Shares.Count == Labels.Count) && PositiveClass is 0 or 1 && (Threshold is null || Labels.Count == 2);
        if (!areClassesValid || !float.IsFinite(Center) || !float.IsFinite(Spread) || Spread <= 0)
        {
            throw new ArgumentException($"the target '{Name}' is invalid: it needs two or more different labels, or a spread above 0");
        }
    }
}
