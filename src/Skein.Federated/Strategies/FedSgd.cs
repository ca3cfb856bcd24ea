namespace Skein.Federated.Strategies;

/// <summary>
/// Federated SGD: every client takes one full-batch step, so a round with all clients equals a gradient descent step on the pooled data
/// (McMahan et al. 2017, "Communication-efficient learning of deep networks from decentralized data").
/// </summary>
internal sealed class FedSgd : FedAvg
{
    /// <inheritdoc/>
    public override string? NeedsSgd => "each client's change must be proportional to its gradient";

    /// <summary>Returns the settings for one full-batch step at the requested learning rate.</summary>
    public override LocalTraining Configure(LocalTraining asked)
    {
        ArgumentNullException.ThrowIfNull(asked);
        return asked with { Epochs = 1, BatchSize = int.MaxValue };
    }
}
