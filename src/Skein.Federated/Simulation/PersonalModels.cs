using System.Collections.Concurrent;
using System.Numerics.Tensors;

namespace Skein.Federated;

/// <summary>
/// The models that clients keep for themselves between rounds: a part of the model, or a whole one. Memory grows with the clients that have
/// taken part. Thread-safe for different clients.
/// </summary>
internal sealed class PersonalModels
{
    private readonly ConcurrentDictionary<int, float[]> own = [];
    private readonly int first;
    private readonly int statistics;
    private readonly FedProx? pull;

    private PersonalModels(int first, int shared, int statistics, FedProx? pull) =>
        (this.first, Shared, this.statistics, this.pull) = (first, shared, statistics, pull);

    /// <summary>A client's training from the first model, with that strategy, for which the second is the global one.</summary>
    public delegate ClientUpdate Training(float[] begin, float[] global, FederatedStrategy strategy);

    /// <summary>The number of parameters, from the first, that all clients have in common.</summary>
    public int Shared { get; }

    /// <summary>Returns what a strategy's clients keep; null for nothing.</summary>
    /// <exception cref="ArgumentException">They would have nothing in common.</exception>
    public static PersonalModels? Of(FederatedStrategy strategy, ClientModel model)
    {
        if (strategy is Ditto ditto) return new PersonalModels(0, model.Length, model.Statistics.Length, ditto.Pull);
        if (strategy is not FedPer personal) return null;
        int shared = model.LengthBefore(personal.Layers);
        return new PersonalModels(shared, shared, model.Statistics.Length, null);
    }

    /// <summary>Returns the model by which the client works: the global one, but for what it has of its own.</summary>
    public float[] Of(int client, ReadOnlySpan<float> global)
    {
        float[] model = [.. global];
        own.GetValueOrDefault(client)?.CopyTo(model, first);
        return model;
    }

    /// <summary>Lets a client train what is its own, and returns its update of what is not.</summary>
    public ClientUpdate Train(int client, float[] global, FederatedStrategy strategy, Training train)
    {
        float[] model = Of(client, global);
        ClientUpdate update = pull is null ? train(model, global, strategy) : train(model, global, pull);
        // An update has the statistics themselves, not their change.
        model.AsSpan(^statistics..).Clear();
        TensorPrimitives.Add(model, update.Change.Span, model);
        own[client] = model[first..];
        return pull is null ? update with { Change = update.Change[..Shared] } : train(global, global, strategy);
    }
}
