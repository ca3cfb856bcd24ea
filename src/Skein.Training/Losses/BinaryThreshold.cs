using System.Runtime.InteropServices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Losses;

/// <summary>
/// Finds the decision threshold of a model with one output per sample: the output at which both labels cost the same. That is 0 for a
/// logit, and 0.5 for a probability.
/// </summary>
internal sealed class BinaryThreshold(Func<Tensor, Tensor, Tensor> loss)
{
    private bool isKnown;
    private float? threshold;

    /// <summary>Returns the threshold; null if this is not binary classification, or the loss has neither threshold.</summary>
    public float? Of(Tensor output, Tensor labels)
    {
        if (output.shape is not ([_] or [_, 1]) || labels.numel() != output.numel()) return null;
        if (labels.ne(0).logical_and(labels.ne(1)).any().ToBoolean()) return null;
        if (!isKnown) (isKnown, threshold) = (true, IsUndecided(0) ? 0 : IsUndecided(0.5f) ? 0.5f : null);
        return threshold;

        bool IsUndecided(float value)
        {
            try
            {
                Tensor constant = full_like(output, value);
                double negative = loss(constant, zeros_like(labels)).ReadNumber();
                double positive = loss(constant, ones_like(labels)).ReadNumber();
                return Math.Abs(negative - positive) < 1e-5 * Math.Min(negative, positive);
            }
            catch (ExternalException)
            {
                // The loss is not defined there.
                return false;
            }
        }
    }
}
