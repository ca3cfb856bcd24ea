namespace Skein.Federated.Simulation;

/// <summary>
/// Records which test samples a model classified correctly, and estimates from that the model's accuracy on one client's data.
/// </summary>
/// <param name="isCorrect">For each test sample, whether it was classified correctly.</param>
/// <param name="classes">The class of each test sample. Samples with a negative class are ignored.</param>
internal sealed class ClassificationResults(bool[] isCorrect, long[] classes)
{
    private readonly Dictionary<long, double> accuracyByClass = Enumerable.Range(0, classes.Length)
        .Where(sample => classes[sample] >= 0).GroupBy(sample => classes[sample])
        .ToDictionary(static samples => samples.Key, samples => samples.Average(sample => isCorrect[sample] ? 1.0 : 0));

    /// <summary>Returns the accuracy on the test samples with these indices; NaN if all of them are ignored.</summary>
    public double AccuracyOf(IReadOnlyList<int> samples) =>
        samples.Where(sample => classes[sample] >= 0).Select(sample => isCorrect[sample] ? 1.0 : 0).DefaultIfEmpty(double.NaN).Average();

    /// <summary>
    /// Returns the expected accuracy on data with these labels, from the test accuracy of each class; NaN if the test data has none of the
    /// classes.
    /// </summary>
    public double AccuracyForClassMix(IEnumerable<long> labels) =>
        labels.Where(accuracyByClass.ContainsKey).Select(label => accuracyByClass[label]).DefaultIfEmpty(double.NaN).Average();
}
