using Skein.Data.Segmentation;

namespace Skein.Workloads.Segmentation;

/// <summary>
/// The cross-entropy plus the soft Dice loss (Milletari et al. 2016) of the foreground classes. The Dice loss is that of each slice,
/// because that of a whole batch would change with its division among workers and micro-batches.
/// </summary>
internal static class SegmentationLoss
{
    // Dice has no gradient for a class that a slice lacks. There, marking this share of the pixels costs half the greatest loss.
    private const double AbsentShare = 0.01;

    /// <summary>Returns the mean loss of logits [n, classes, height, width], given the classes' indices [n, height, width].</summary>
    public static Tensor Of(Tensor logits, Tensor masks)
    {
        long classes = logits.size(1);
        Tensor indices = masks.flatten(1).unsqueeze(1).to(float32);                                 // [n, 1, pixels]
        Tensor truth = indices.eq(arange(classes, float32, masks.device).view(1, -1, 1)).to(float32);
        Tensor logProbabilities = logits.to(float32).contiguous().flatten(2).log_softmax(1);        // [n, classes, pixels]
        Tensor entropy = -(logProbabilities * truth).sum() / masks.numel();

        Tensor probabilities = logProbabilities.exp() * indices.ne(MaskClasses.Ignored);
        Tensor area = truth.sum(2);                                                                 // [n, classes]
        Tensor smoothing = area.eq(0) * (AbsentShare * indices.size(2));
        Tensor dice = ((2 * (probabilities * truth).sum(2)) + smoothing) / (probabilities.sum(2) + area + smoothing);
        return entropy + 1 - dice.narrow(1, 1, classes - 1).mean();
    }
}
