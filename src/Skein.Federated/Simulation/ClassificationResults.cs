namespace Skein.Federated;

/// <summary>The test samples that a model was right about, and so its use for whoever has data like some of them.</summary>
/// <param name="isCorrect">For each sample whether it was classified correctly.</param>
/// <param name="classes">For each its class.</param>
internal sealed class ClassificationResults(bool[] isCorrect, long[] classes)
{
    private readonly Dictionary<long, double> accuracyByClass = classes.Zip(isCorrect).Where(static sample => sample.First >= 0)
        .GroupBy(static sample => sample.First)
        .ToDictionary(static one => one.Key, static one => one.Average(static sample => sample.Second ? 1.0 : 0));

    /// <summary>Returns the share of some of the samples, one or more, about which it was right.</summary>
    public double AccuracyOf(IReadOnlyList<int> samples) =>
        samples.Where(sample => classes[sample] >= 0).Select(sample => isCorrect[sample] ? 1.0 : 0).DefaultIfEmpty(double.NaN).Average();

    /// <summary>
    /// Returns the accuracy to be expected where classes are as frequent as among these; NaN where the test samples have none of them.
    /// </summary>
    public double AccuracyForClassMix(IEnumerable<long> labels) =>
        labels.Where(accuracyByClass.ContainsKey).Select(one => accuracyByClass[one]).DefaultIfEmpty(double.NaN).Average();
}
