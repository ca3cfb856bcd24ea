using Skein.Training.Models;

namespace Skein.Workloads.Anomalies;

/// <summary>Maps raw rows [n, width] to their anomaly score and their loss: [n, 2].</summary>
internal abstract class DetectorModel(string name) : nn.Module<Tensor, Tensor>(name), IFullPrecisionInput
{
    /// <summary>The scores that set the threshold, or null. Those rows are usually the test rows too, and scoring is slow.</summary>
    public ScoredShare? CalibratedOn { get; set; }

    /// <summary>Returns the scores and the losses, even where <c>forward</c> skips the scores for a trainer.</summary>
    public virtual Tensor Score(Tensor input) => forward(input);
}
