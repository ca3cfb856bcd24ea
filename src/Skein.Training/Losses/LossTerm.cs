using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Losses;

/// <summary>The loss of some samples.</summary>
/// <param name="Loss">
/// A scalar with a graph, in single precision or more: the mean over the samples, or the sum of what has weights.
/// </param>
/// <param name="Weight">What the sum is to be divided by; null for a mean.</param>
/// <param name="Labels">What a mean was taken over, where that is known.</param>
internal readonly record struct LossTerm(Tensor Loss, double? Weight, Tensor? Labels)
{
    /// <summary>A mean loss.</summary>
    public static LossTerm Of(Tensor mean, Tensor? labels = null) => new(Wide(mean), null, labels);

    /// <summary>A sum with its weight.</summary>
    /// <exception cref="InvalidOperationException">The weight is none.</exception>
    public static LossTerm Of(LossSum loss) => loss.Weight >= 0 && double.IsFinite(loss.Weight)
        ? new LossTerm(Wide(loss.Sum), loss.Weight, null)
        : throw new InvalidOperationException($"the loss has the weight {loss.Weight}: it must be finite and at least 0");

    /// <summary>The loss as a number.</summary>
    /// <exception cref="InvalidOperationException">It is a mean over labels of which none counts.</exception>
    public double Value
    {
        get
        {
            double value = Loss.ReadNumber();
            CheckLabels(value);
            return value;
        }
    }

    /// <summary>Explains a <paramref name="value"/> of the loss that is NaN only because no label counts.</summary>
    /// <exception cref="InvalidOperationException">It is a mean over labels of which none counts.</exception>
    public void CheckLabels(double value)
    {
        if (!double.IsNaN(value) || Labels is null || Labels.dtype != ScalarType.Int64 || Labels.numel() == 0) return;
        using Tensor counts = Labels.ge(0);
        using Tensor any = counts.any();
        if (any.ToBoolean()) return;
        throw new InvalidOperationException(
            $"the mean loss is NaN, because all {Labels.numel()} labels are ignored (below 0): use a loss that returns a "
            + $"{nameof(LossSum)}, such as {nameof(LossSum)}.{nameof(LossSum.CrossEntropy)}, which averages over the non-ignored "
            + "labels of all ranks and micro-batches");
    }

    /// <summary>Returns the term without its graph, outside any dispose scope. The caller disposes its tensors.</summary>
    public LossTerm Keep() => new(Loss.detach().reshape(-1).DetachFromDisposeScope(), Weight, Labels?.detach().DetachFromDisposeScope());

    /// <summary>The tensor in single precision at least: losses are not computed in half.</summary>
    public static Tensor Wide(Tensor tensor) => tensor.dtype is ScalarType.BFloat16 or ScalarType.Float16 ? tensor.to(float32) : tensor;
}
