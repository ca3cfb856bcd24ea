using Skein.Data.Prediction;
using static TorchSharp.torch;

namespace Skein.Workloads.Tasks;

/// <summary>
/// Reads the labels of a batch: int64 classes [n] or standardized numbers [n]. Those of weighted rows are float32 [n, 2], each label
/// followed by its weight, so that the weights reach the loss through any dataset and strategy.
/// </summary>
internal static class RowLabels
{
    /// <summary>Returns the plain labels [n], and the weights [n] or null.</summary>
    public static (Tensor Labels, Tensor? Weights) Split(Tensor labels, Target target) => target.IsWeighted
        ? (labels.select(1, 0).to(target.IsClassification ? int64 : float32), labels.select(1, 1))
        : (labels, null);

    /// <summary>Changes the labels, and keeps any weights.</summary>
    public static Tensor Map(Tensor labels, Target target, Func<Tensor, Tensor> change) =>
        target.IsWeighted ? stack([change(labels.select(1, 0)), labels.select(1, 1)], 1) : change(labels);

    /// <summary>Returns each row's class or unscaled number, and the weights or null.</summary>
    public static (double[] Truth, double[]? Weights) Read(Tensor labels, Target target)
    {
        (labels, Tensor? weights) = Split(labels, target);
        Tensor truth = target.IsClassification ? labels.to(float64) : (labels.to(float64) * target.Spread) + target.Center;
        return (truth.data<double>().ToArray(), weights?.to(float64).contiguous().data<double>().ToArray());
    }
}
