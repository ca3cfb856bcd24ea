using System.Numerics.Tensors;
using Skein.Federated.Strategies;

namespace Skein.Federated.Clients;

/// <summary>Trains a client's personal parameters, in a simulation and on a device alike. The caller stores them. Immutable.</summary>
/// <param name="HeadLength">The number of values of the head and the running statistics, which end the vector; 0 without a head.</param>
/// <param name="Statistics">The number of running statistics.</param>
/// <param name="Proximity">See <see cref="Personalization.Proximity"/>.</param>
internal sealed record PersonalTraining(int HeadLength, int Statistics, float Proximity)
{
    /// <summary>Runs a round's local training from some parameters. The update is valid until the next call.</summary>
    public delegate ClientUpdate Training(float[] begin, FederatedStrategy strategy);

    /// <summary>The number of local trainings in a round. Without a head, the personal model is a second one.</summary>
    public int Trainings => HeadLength > 0 ? 1 : 2;

    /// <summary>Returns the model that a client uses: the global one, which ends with the client's parameters if it has any.</summary>
    public static float[] Combine(ReadOnlySpan<float> global, ReadOnlySpan<float> personal) => [.. global[..^personal.Length], .. personal];

    /// <summary>Returns a client's update of the shared parameters, and its new personal ones.</summary>
    public (ClientUpdate Update, float[] Personal) Train(float[] global, float[]? personal, FederatedStrategy strategy, Training train)
    {
        float[] model = Combine(global, personal);
        ClientUpdate update = train(model, HeadLength > 0 ? strategy : new FedProx(Proximity));
        // An update has the statistics themselves, not their change.
        model.AsSpan(^Statistics..).Clear();
        TensorPrimitives.Add(model, update.Change.Span, model);
        if (HeadLength == 0) return (train(global, strategy), model);
        return (update with { Change = update.Change[..^HeadLength] }, model[^HeadLength..]);
    }
}
