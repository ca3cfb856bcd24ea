using Skein.Training;

namespace Skein.Federated;

/// <summary>The quality of a model for clients that each measure it on test data of their own.</summary>
/// <param name="Clients">How many have.</param>
/// <param name="Loss">The mean loss, each client weighted by its samples; null in simulations.</param>
/// <param name="Accuracy">The same of the accuracy; null where labels are no classes.</param>
/// <param name="Variance">That of the clients' accuracies, with each client counted once.</param>
/// <param name="WorstDecile">The mean accuracy for the tenth of the clients that are served worst.</param>
public sealed record ClientEvaluation(int Clients, double? Loss, double? Accuracy, double? Variance, double? WorstDecile)
{
    /// <summary>Puts clients' measurements together; null when there are none.</summary>
    public static ClientEvaluation? Of(IReadOnlyCollection<EvaluationReport> reports)
    {
        ArgumentNullException.ThrowIfNull(reports);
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

    /// <summary>Returns the mean over the tenth of the clients that are served worst, one at least.</summary>
    public static double WorstDecileOf(IReadOnlyCollection<double> accuracies)
    {
        ArgumentNullException.ThrowIfNull(accuracies);
        return accuracies.Order().Take((accuracies.Count + 9) / 10).Average();
    }
}
