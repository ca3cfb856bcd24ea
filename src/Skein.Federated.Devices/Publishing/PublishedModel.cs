namespace Skein.Federated;

/// <summary>A model that a coordinator has published for its devices to serve.</summary>
/// <param name="Number">The model's number, counted from 1 over all training runs of the federation.</param>
/// <param name="Training">The number of the training run that produced the model, from 1.</param>
/// <param name="Round">The round that produced the model.</param>
/// <param name="Metrics">The model's test metrics, such as <c>loss</c> and <c>auc</c>; empty if it could not be scored.</param>
public sealed record PublishedModel(int Number, int Training, int Round, IReadOnlyDictionary<string, double> Metrics)
{
    internal static PublishedModel Of(PublishedOffer offer) => new(offer.Number, offer.Training, offer.Round, offer.Metrics.ToDictionary());
}
