using System.Numerics.Tensors;

namespace Skein.Federated;

/// <summary>
/// The base of strategies that compare all of a round's updates, in client order, for example to discard outliers. Memory grows with the
/// number of clients per round.
/// </summary>
public abstract class RobustStrategy : FederatedStrategy
{
    private readonly SortedDictionary<int, float[]> changes = [];

    /// <inheritdoc/>
    protected sealed override void Add(ClientUpdate update)
    {
        ArgumentNullException.ThrowIfNull(update);
        changes.Add(update.Client, update.Change.ToArray());
    }

    /// <inheritdoc/>
    protected sealed override void Aggregate(Span<float> model)
    {
        var combined = new float[model.Length];
        Combine([.. changes.Values], combined);
        changes.Clear();
        TensorPrimitives.Add(model, combined, model);
    }

    /// <summary>Combines the clients' changes into one.</summary>
    /// <param name="changes">
    /// Of each client, in the order of their numbers; at least <see cref="FederatedStrategy.MinimumUpdates"/>.
    /// </param>
    /// <param name="combined">Receives the result; initially zero.</param>
    protected abstract void Combine(IReadOnlyList<float[]> changes, Span<float> combined);
}
