using System.Numerics.Tensors;
using Skein.Federated.Strategies;

namespace Skein.Federated;

/// <summary>
/// Federated averaging with control variates: each client corrects its local steps by the estimated difference between the global
/// gradient and its own (Karimireddy et al. 2020, "SCAFFOLD: stochastic controlled averaging for federated learning", option II).
/// </summary>
/// <remarks>
/// As in the paper, clients are weighted equally. They must return over many rounds, because each has a model-sized control variate. This
/// object stores them all, so memory grows with the number of participants. The global variate is the mean of the clients' variates.
/// </remarks>
public sealed class Scaffold : FedAvg
{
    private readonly int clients;
    private readonly ClientVectors variates = new();
    private readonly FixedPointSum changes = new();
    private float[] common = [];
    private float[] change = [];

    /// <summary>Creates the strategy for the given total number of clients.</summary>
    public Scaffold(int clients)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(clients, 1);
        this.clients = clients;
    }

    /// <summary>Two vectors are sent to each client: the global model and the client's correction.</summary>
    public override int VectorsSent => 2;

    /// <inheritdoc/>
    public override string? NeedsSgd => "it recovers each client's mean gradient from its change and learning rate";

    /// <inheritdoc/>
    public override IReadOnlyList<float> Settings => [clients];

    /// <inheritdoc/>
    public override string? NeedsSingleUpdates => "it keeps a control variate for each client";

    /// <summary>The global control variate, an estimate of the mean gradient over all clients; empty before the first round.</summary>
    public ReadOnlySpan<float> CommonVariate => common;

    /// <summary>The control variate of a client; empty as long as it has not taken part.</summary>
    public ReadOnlySpan<float> VariateOf(int client) => variates.Find(client);

    /// <inheritdoc/>
    internal override GradientTerm? TermOf(int client)
    {
        if (common.Length == 0) return null;
        float[] correction = [.. common];
        if (variates.Find(client) is { } own) TensorPrimitives.Subtract(correction, own, correction);
        return new GradientTerm(0, correction);
    }

    /// <summary>
    /// The state kept between rounds: the global control variate, the clients seen so far, and each client's control variate.
    /// </summary>
    public override IReadOnlyList<float[]> Memory
    {
        get => variates.Save(common);
        set => common = variates.Load(value);
    }

    /// <inheritdoc/>
    protected override void Add(ClientUpdate update)
    {
        ArgumentNullException.ThrowIfNull(update);
        // c_i⁺ - c_i = (x - y_i) / (K η) - c: the server knows it from the update, so that clients send nothing more.
        ReadOnlySpan<float> moved = update.Change.Span;
        if (change.Length != moved.Length) change = new float[moved.Length];
        double distance = update.Steps * update.LearningRate;
        for (int i = 0; i < moved.Length; i++) change[i] = (float)(-moved[i] / distance);
        if (common.Length > 0) TensorPrimitives.Subtract(change, common, change);
        changes.Add(change, 1);
        Add(update, weight: 1);
        variates.Add(update.Client, change);
    }

    /// <inheritdoc/>
    protected override void Step(Span<float> model, Span<float> change)
    {
        base.Step(model, change);
        changes.TakeSum(change, 1.0 / clients);
        if (common.Length != model.Length) common = new float[model.Length];
        TensorPrimitives.Add(common, change, common);
    }
}
