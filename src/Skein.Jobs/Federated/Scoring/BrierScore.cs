namespace Skein.Jobs.Federated.Scoring;

/// <summary>
/// The squared error of a classifier's probabilities, which chooses the round of an image model. On a hundred validation images, a few
/// confident mistakes decide the cross-entropy, which then prefers an early round that ranks and classifies worse.
/// </summary>
internal static class BrierScore
{
    /// <summary>Returns the mean over a batch, from 0 to 2.</summary>
    /// <param name="logits">[batch, classes].</param>
    /// <param name="labels">[batch].</param>
    public static Tensor Compute(Tensor logits, Tensor labels)
    {
        using var scope = NewDisposeScope();
        Tensor errors = logits.softmax(1) - nn.functional.one_hot(labels, logits.shape[1]);
        return errors.square().sum(1).mean().MoveToOuterDisposeScope();
    }
}
