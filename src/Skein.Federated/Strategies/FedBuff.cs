namespace Skein.Federated;

/// <summary>
/// Buffered asynchronous averaging: clients never wait for each other, and of every few updates the server makes the next model. An update
/// that τ models have overtaken counts 1/√(1 + τ) (Nguyen et al. 2022, "Federated learning with buffered asynchronous aggregation").
/// </summary>
public sealed class FedBuff : FedAvg
{
    private readonly int updates;

    /// <summary>Makes the strategy that takes so many updates for a new model, 1 or more; all of them count equally but for their
    /// age.</summary>
    public FedBuff(int updates)
    {
        if (updates < 1) throw new ArgumentOutOfRangeException(nameof(updates), $"a model is made of {updates} updates: give 1 or more");
        this.updates = updates;
    }

    /// <inheritdoc/>
    public override IReadOnlyList<float> Settings => [updates];

    /// <inheritdoc/>
    public override int? BufferSize => updates;

    /// <inheritdoc/>
    public override string? NeedsSingleUpdates => "it weighs each update by its age";

    /// <inheritdoc/>
    protected override void Add(ClientUpdate update)
    {
        ArgumentNullException.ThrowIfNull(update);
        Add(update, weight: 1, 1 / Math.Sqrt(1 + update.Staleness));
    }
}
