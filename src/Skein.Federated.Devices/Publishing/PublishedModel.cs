using Skein.Federated.Devices.Protocol;

namespace Skein.Federated;

/// <summary>A model that a coordinator has published for its devices to serve.</summary>
/// <param name="Number">Counts from 1 over all trainings of the federation.</param>
/// <param name="Training">The training that produced it, from 1.</param>
/// <param name="Round">The round of that training.</param>
/// <param name="Metrics">Its test metrics, such as <c>loss</c> and <c>auc</c>; empty if it could not be scored.</param>
public sealed record PublishedModel(int Number, int Training, int Round, IReadOnlyDictionary<string, double> Metrics)
{
    internal static PublishedModel Of(PublishedOffer offer) => new(offer.Number, offer.Training, offer.Round, offer.Metrics.ToDictionary());
}
