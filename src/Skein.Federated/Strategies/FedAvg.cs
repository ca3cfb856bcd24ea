using System.Numerics.Tensors;

namespace Skein.Federated;

/// <summary>
/// Federated averaging: the new model is the mean of the clients' models, weighted by their numbers of samples (McMahan et al. 2017,
/// "Communication-efficient learning of deep networks from decentralized data").
/// </summary>
/// <remarks>
/// Usually a round passes each update to <see cref="Add(ClientUpdate)"/>, and ends with <see cref="Aggregate"/>. Under secure aggregation
/// or client-level privacy, the strategy sees no single update, and <see cref="Complete(Span{float}, Span{float})"/> gets their mean.
/// </remarks>
public class FedAvg : FederatedStrategy
{
    private readonly FixedPointSum sum = new();
    private float[] mean = [];

    /// <summary>The reason that the strategy needs each client's update; null if the mean of the updates is enough.</summary>
    /// <remarks>
    /// The mean is enough unless a subclass overrides <see cref="Add(ClientUpdate)"/>, because a round that passes only the mean would
    /// bypass that override. The type that declares the method reveals an override.
    /// </remarks>
    public override string? NeedsSingleUpdates =>
        new Action<ClientUpdate>(Add).Method.DeclaringType == typeof(FedAvg) ? null : base.NeedsSingleUpdates;

    /// <inheritdoc/>
    public sealed override void Complete(Span<float> model, Span<float> change) => Step(model, change);

    /// <inheritdoc/>
    protected override void Add(ClientUpdate update)
    {
        ArgumentNullException.ThrowIfNull(update);
        Add(update, update.Samples);
    }

    /// <summary>Adds an update with a custom weight or scale.</summary>
    private protected void Add(ClientUpdate update, int weight, double factor = 1) => sum.Add(update.Change.Span, weight, factor);

    /// <inheritdoc/>
    protected sealed override void Aggregate(Span<float> model)
    {
        if (mean.Length != model.Length) mean = new float[model.Length];
        sum.TakeMean(mean);
        Step(model, mean);
    }

    /// <summary>Applies the clients' mean change to the model. Override it to add a server optimizer.</summary>
    /// <param name="model">The parameters that the clients began with; afterwards the new ones.</param>
    /// <param name="change">The weighted mean of the clients' changes; may be overwritten.</param>
    protected virtual void Step(Span<float> model, Span<float> change) => TensorPrimitives.Add(model, change, model);
}
