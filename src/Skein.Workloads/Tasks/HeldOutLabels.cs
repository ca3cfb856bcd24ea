namespace Skein.Workloads.Tasks;

/// <summary>The rows by which models are compared. It measures their outputs: logits or standardized numbers, row after row.</summary>
/// <param name="Target">What the models predict.</param>
/// <param name="Labels">The rows' classes or standardized numbers.</param>
/// <param name="Weights">The rows' weights; null if they are equal.</param>
internal sealed record HeldOutLabels(Target Target, float[] Labels, double[]? Weights = null)
{
    // A metric of classes moves in steps, and the first tree may reach its best value. The Brier score decides such ties.
    private const double TieShare = 1e-5;

    /// <summary>The number of equally weighted rows that would give means as precise (Kish 1965).</summary>
    public double EffectiveRows { get; } = Weights is null
        ? Labels.Length
        : Math.Pow(Weights.Sum(), 2) / Math.Max(double.Epsilon, Weights.Sum(static weight => weight * weight));

    public Evaluation Evaluate(float[] outputs)
    {
        float[] predictions = [.. outputs], truth = [.. Labels];
        Target.Decode(predictions);
        // A held-out target may be negative although no training target was.
        if (!Target.IsClassification) (Target with { IsNeverNegative = null }).Decode(truth);
        var evaluation = new Evaluation(Target);
        evaluation.Add(predictions, Array.ConvertAll(truth, static value => (double)value), Weights);
        return evaluation;
    }

    /// <summary>Returns the distance of the target's metric from a perfect value. That of a number is in standardized units.</summary>
    public double Error(float[] outputs)
    {
        double value = Evaluate(outputs).BestValue();
        return Target.IsClassification ? 1 - value + (TieShare * SquaredError(outputs))
            : Target.Metric == "r2" ? 1 - value
            : value / Target.Spread;
    }

    /// <summary>Returns the mean squared error of the standardized numbers, or of the classes' probabilities (the Brier score).</summary>
    public double SquaredError(float[] outputs)
    {
        (float[] errors, int width, double sum) = ([.. outputs], Target.Width, 0);
        if (Target.IsClassification) Target.Decode(errors);
        for (int row = 0; row < Labels.Length; row++)
        {
            if (width > 1) errors[(row * width) + (int)Labels[row]]--;
            else errors[row] -= Labels[row];
            foreach (float error in errors.AsSpan(row * width, width)) sum += (Weights?[row] ?? 1) * error * error;
        }

        return sum / Math.Max(double.Epsilon, Weights?.Sum() ?? Labels.Length);
    }
}
