using System.Runtime.InteropServices;
using Skein.Training.LibTorch;
using static TorchSharp.torch;

namespace Skein.Federated;

/// <summary>Turns a model's outputs into predicted classes.</summary>
internal static class Predictions
{
    /// <summary>Returns the predicted class of each sample, or null if the task is not classification.</summary>
    /// <param name="output">[samples, classes], or one value per sample for two classes.</param>
    /// <param name="labels">The batch's labels.</param>
    /// <param name="loss">The loss, which tells whether a single output is a logit or a probability.</param>
    public static Tensor? Of(Tensor output, Tensor labels, Func<Tensor, Tensor, Tensor> loss)
    {
        if (labels.dtype != ScalarType.Int64 || labels.dim() != 1) return null;
        if (output.shape is [_, > 1]) return output.argmax(1);
        if (output.shape is not ([_] or [_, 1]) || labels.lt(0).logical_or(labels.gt(1)).any().item<bool>()) return null;

        // The decision threshold is the output at which both labels cost the same: 0 for a logit, 0.5 for a probability.
        foreach (float threshold in (ReadOnlySpan<float>)[0, 0.5f])
        {
            if (IsUndecided(full_like(output, threshold))) return output.flatten().gt(threshold).to(int64);
        }

        return null;

        bool IsUndecided(Tensor constant)
        {
            try
            {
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
