using Skein.Training.Losses;

namespace Skein.Federated.Clients;

/// <summary>Turns a model's outputs into predicted classes.</summary>
/// <remarks>
/// For a binary classifier with one output, the threshold follows from the loss: 0 for a logit, 0.5 for a probability. If the loss treats
/// both labels equally at neither value, as with class weights, no accuracy is reported. Samples with negative labels are ignored.
/// </remarks>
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
        return new BinaryThreshold(loss).Of(output, labels) is { } threshold ? output.flatten().gt(threshold).to(int64) : null;
    }
}
