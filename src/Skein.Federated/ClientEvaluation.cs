using Skein.Training;

namespace Skein.Federated;

/// <summary>A summary of a model's results on each client's own test data.</summary>
/// <param name="Clients">The number of clients that evaluated the model.</param>
/// <param name="Loss">The mean loss, each client weighted by its samples; null in simulations.</param>
/// <param name="Accuracy">The mean accuracy, weighted by samples; null if the task is not classification.</param>
/// <param name="Variance">The unweighted variance of the clients' accuracies.</param>
/// <param name="WorstDecile">The mean accuracy of the worst 10% of the clients.</param>
internal sealed record ClientEvaluation(int Clients, double? Loss, double? Accuracy, double? Variance, double? WorstDecile)
{
    /// <summary>Summarizes the clients' reports; returns null if there are none.</summary>
    public static ClientEvaluation? Of(IReadOnlyCollection<EvaluationReport> reports)
    {
        if (reports.Count == 0) return null;
        double samples = reports.Sum(static report => (double)report.Samples);
        double loss = reports.Sum(static report => report.Loss * report.Samples) / samples;
        if (reports.Any(static report => report.Accuracy is null)) return new ClientEvaluation(reports.Count, loss, null, null, null);
        double[] accuracies = [.. reports.Select(static report => report.Accuracy!.Value)];
        double mean = accuracies.Average();
        return new ClientEvaluation(
            reports.Count, loss, reports.Sum(static report => report.Accuracy!.Value * report.Samples) / samples,
            accuracies.Average(accuracy => (accuracy - mean) * (accuracy - mean)), WorstDecileOf(accuracies));
    }

    /// <summary>Returns the mean of the lowest 10% of the accuracies, using at least one.</summary>
    public static double WorstDecileOf(IReadOnlyCollection<double> accuracies) =>
        accuracies.Order().Take((accuracies.Count + 9) / 10).Average();
}
