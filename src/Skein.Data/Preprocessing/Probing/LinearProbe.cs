using System.Numerics;
using System.Runtime.CompilerServices;
using Skein.Data.Prediction;

namespace Skein.Data.Preprocessing.Probing;

/// <summary>
/// Cross-validates linear models on a sample, with a few epochs of stochastic gradient descent. It needs no LibTorch, and its sums have a
/// fixed order, so every rank and every resumed run gets the same errors.
/// </summary>
internal sealed class LinearProbe
{
    public const int Folds = 3;

    private const int UpdatesPerFit = 8000, FewestEpochs = 3, MaxEpochs = 10;
    private const float RateOfTwoClasses = 1, RateOfRegression = 0.3f;

    private readonly Target target;
    private readonly int[] folds, order;
    private readonly float[] truth, priors;
    private readonly int outputs, epochs;

    /// <param name="target">The target, with its scale.</param>
    /// <param name="targets">Each row's class index or number.</param>
    /// <param name="folds">Each row's fold.</param>
    public LinearProbe(Target target, IReadOnlyList<double> targets, int[] folds)
    {
        this.target = target;
        this.folds = folds;
        outputs = target.Width;
        order = [.. Enumerable.Range(0, folds.Length).OrderBy(static row => ValidationSplit.Mix((ulong)row))];
        epochs = Math.Clamp(UpdatesPerFit / folds.Length, FewestEpochs, MaxEpochs);
        truth = target.IsClassification ? EncodeClasses(targets, outputs) : Standardize(targets, target);
        priors = target.IsClassification ? ComputePriors(targets, outputs) : [0];
    }

    /// <summary>
    /// Returns the true values minus the predictions [rows, outputs], each from the model of the other folds. Classes have probabilities.
    /// </summary>
    public float[] ComputeErrors(SparseRows features)
    {
        var errors = new float[truth.Length];
        var weights = new float[features.Width * outputs];
        for (int fold = 0; fold < Folds; fold++)
        {
            Fit(features, weights, [.. order.Where(row => folds[row] != fold)]);
            foreach (int row in order.Where(row => folds[row] == fold))
            {
                ComputeError(features, weights, row, errors.AsSpan(row * outputs, outputs));
            }
        }

        return errors;
    }

    /// <summary>Returns the predictions [rows, outputs] that have the given errors.</summary>
    public float[] ToPredictions(float[] errors) => [.. truth.Zip(errors, static (value, error) => value - error)];

    /// <summary>Adds a multiple of one vector to another. Each element is rounded alike with any instruction set.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public static void AddScaled(Span<float> sum, ReadOnlySpan<float> values, float factor)
    {
        int at = 0;
        for (; at + Vector<float>.Count <= sum.Length; at += Vector<float>.Count)
        {
            (new Vector<float>(sum[at..]) + (new Vector<float>(values[at..]) * factor)).CopyTo(sum[at..]);
        }

        for (; at < sum.Length; at++) sum[at] += values[at] * factor;
    }

    private static float[] EncodeClasses(IReadOnlyList<double> labels, int classes)
    {
        var oneHot = new float[labels.Count * classes];
        for (int row = 0; row < labels.Count; row++) oneHot[(row * classes) + (int)labels[row]] = 1;
        return oneHot;
    }

    // The target's own shares may be weighted. The sample's rows are not, so any column would seem to help by correcting such priors.
    private static float[] ComputePriors(IReadOnlyList<double> labels, int classes)
    {
        var counts = new int[classes];
        foreach (double label in labels) counts[(int)label]++;
        return Array.ConvertAll(counts, count => (float)Math.Log((count + 1.0) / (labels.Count + classes)));
    }

    // The model of a skewed amount is linear in its logarithm. The offset allows zeros.
    private static float[] Standardize(IReadOnlyList<double> targets, Target target)
    {
        const double Offset = 0.05;
        double[] values = [.. targets.Select(target.Clamp)];
        if (target.IsSkewed) values = Array.ConvertAll(values, value => Math.Log(Offset + Math.Max(0, value / target.Spread)));
        double mean = values.Average();
        double deviation = Math.Sqrt(values.Average(value => (value - mean) * (value - mean)));
        return Array.ConvertAll(values, value => deviation > 0 ? (float)((value - mean) / deviation) : 0);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void Fit(SparseRows features, float[] weights, int[] rows)
    {
        Array.Clear(weights);
        var error = new float[outputs];
        float firstRate = target.IsClassification ? RateOfTwoClasses * MathF.Sqrt(outputs / 2f) : RateOfRegression;
        int steps = epochs * rows.Length;
        for (int step = 0; step < steps; step++)
        {
            int row = rows[step % rows.Length];
            float rate = firstRate * (steps - step) / steps;
            ComputeError(features, weights, row, error);
            foreach ((int index, float value) in features.Rows[row])
            {
                AddScaled(weights.AsSpan(index * outputs, outputs), error, rate * value);
            }
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void ComputeError(SparseRows features, float[] weights, int row, Span<float> error)
    {
        priors.CopyTo(error);
        foreach ((int index, float value) in features.Rows[row]) AddScaled(error, weights.AsSpan(index * outputs, outputs), value);
        if (target.IsClassification) target.Decode(error);
        for (int output = 0; output < outputs; output++) error[output] = truth[(row * outputs) + output] - error[output];
    }
}
