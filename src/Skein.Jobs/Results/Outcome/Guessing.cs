using Skein.Data.Prediction;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>The test scores of a model that knows only how frequent each class or token is.</summary>
/// <param name="Loss">Its cross-entropy.</param>
/// <param name="Accuracy">The share of the most frequent label.</param>
/// <param name="Labels">The number of test labels behind these scores.</param>
internal sealed record Guessing(double Loss, double Accuracy, long Labels)
{
    private const int MostSamples = 1024;

    /// <summary>Scores the training data's class shares on a classifier's test rows; null if they are unknown.</summary>
    public static Guessing? Score(Evaluation evaluation)
    {
        IReadOnlyList<double> shares = evaluation.Target.Shares;
        KeyValuePair<int, double>[] known = [.. evaluation.WeightByClass().Where(label => shares.ElementAtOrDefault(label.Key) > 0)];
        if (known.Length == 0) return null;
        double total = known.Sum(static label => label.Value);
        double loss = known.Sum(label => -label.Value * Math.Log(shares[label.Key])) / total;
        return new(loss, known.Max(static label => label.Value) / total, evaluation.Rows);
    }

    /// <summary>Counts the labels of evenly spaced test samples of this rank; null if it has none, or if they are not classes.</summary>
    public static Guessing? Estimate(Dataset<(Tensor Features, Tensor Labels)> test)
    {
        (int first, int count) = test.Owned;
        int taken = Math.Min(count, MostSamples);
        if (taken == 0) return null;
        long[] samples = [.. Enumerable.Range(0, taken).Select(sample => first + ((long)sample * count / taken))];
        using var scope = NewDisposeScope();
        Tensor labels = test.Gather(samples, CPU).Labels;
        if (labels.dtype != ScalarType.Int64) return null;

        // A negative label marks padding.
        IEnumerable<long> scored = labels.contiguous().data<long>().ToArray().Where(static label => label >= 0);
        int[] counts = [.. scored.CountBy(static label => label).Select(static label => label.Value)];
        if (counts.Length < 2) return null;
        double total = counts.Sum();
        return new(counts.Sum(one => -one / total * Math.Log(one / total)), counts.Max() / total, (long)total);
    }
}
