namespace Skein.Federated.Strategies;

/// <summary>
/// Buffered asynchronous averaging: clients never wait for each other, and the server computes a new model whenever its buffer is full. An
/// update with staleness τ is scaled by 1/√(1 + τ) (Nguyen et al. 2022, "Federated learning with buffered asynchronous aggregation").
/// </summary>
/// <param name="updates">The buffer size, 1 or more. Updates are weighted only by staleness.</param>
internal sealed class FedBuff(int updates) : FedAvg
{
    private readonly int updates = updates >= 1
        ? updates
        : throw new ArgumentOutOfRangeException(nameof(updates), $"the buffer size is {updates}: give 1 or more");

    /// <inheritdoc/>
    public override IReadOnlyList<float> Settings => [updates];

    /// <inheritdoc/>
    public override int? BufferSize => updates;

    /// <inheritdoc/>
    public override string? NeedsSingleUpdates => "it weights each update by its staleness";

    /// <inheritdoc/>
    protected override void Add(ClientUpdate update) => Add(update, weight: 1, 1 / Math.Sqrt(1 + update.Staleness));
}
