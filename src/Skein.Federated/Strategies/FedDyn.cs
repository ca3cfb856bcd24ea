using System.Numerics.Tensors;
using Skein.Federated.Strategies;

namespace Skein.Federated;

/// <summary>
/// Dynamic regularization: each client's loss gains a term based on its earlier updates, which aligns the local optimum with the global one
/// (Acar et al. 2021, "Federated learning based on dynamic regularization").
/// </summary>
/// <remarks>
/// All clients of a round count equally, as in the paper, and have to come back over many rounds: each keeps the sum of its changes, in a
/// simulation in this object. Where the paper has a gradient h, this has -h/α.
/// </remarks>
public sealed class FedDyn : FedAvg
{
    private readonly int clients;
    private readonly float weight;
    private readonly ClientVectors moved = new();
    private float[] drift = [];
    private int arrived;

    /// <summary>Creates the strategy with a regularization weight α, above 0, for the given total number of clients.</summary>
    public FedDyn(double weight, int clients)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(clients, 1);
        if (!(weight > 0) || !double.IsFinite(weight))
        {
            throw new ArgumentOutOfRangeException(nameof(weight), $"FedDyn's regularization weight is {weight}: it must be greater than 0");
        }

        (this.clients, this.weight) = (clients, (float)weight);
    }

    /// <inheritdoc/>
    public override IReadOnlyList<float> Settings => [weight, clients];

    /// <inheritdoc/>
    public override string? NeedsSingleUpdates => "it tracks each client's drift";

    /// <summary>Two vectors are sent to each client: the global model and the client's accumulated change.</summary>
    public override int VectorsSent => 2;

    /// <inheritdoc/>
    internal override GradientTerm? TermOf(int client)
    {
        float[] correction = [.. moved.Find(client) ?? []];
        TensorPrimitives.Multiply(correction, weight, correction);
        return new GradientTerm(weight, correction);
    }

    /// <summary>The state kept between rounds: the global drift, the clients seen so far, and each client's accumulated change.</summary>
    public override IReadOnlyList<float[]> Memory
    {
        get => moved.Save(drift);
        set => drift = moved.Load(value);
    }

    /// <inheritdoc/>
    protected override void Add(ClientUpdate update)
    {
        ArgumentNullException.ThrowIfNull(update);
        Add(update, weight: 1);
        moved.Add(update.Client, update.Change.Span);
        arrived++;
    }

    /// <inheritdoc/>
    protected override void Step(Span<float> model, Span<float> change)
    {
        if (drift.Length != model.Length) drift = new float[model.Length];
        float share = (float)arrived / clients;
        arrived = 0;
        for (int i = 0; i < model.Length; i++)
        {
            drift[i] += share * change[i];
            model[i] += change[i] + drift[i];
        }
    }
}
