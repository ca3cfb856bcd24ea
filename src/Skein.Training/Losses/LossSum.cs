using Skein.Training.Losses;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// A loss given as a sum and the weight to divide it by, for averaging over something other than samples, such as tokens. The
/// <see cref="Trainer"/> accumulates both over micro-batches and ranks before dividing, so the mean is exact however the batch is split.
/// </summary>
/// <param name="Sum">The sum of the loss terms as a differentiable scalar; 0 if there are no terms.</param>
/// <param name="Weight">The sum of their weights, such as the number of tokens that count, 0 or more and finite.</param>
/// <remarks>
/// If a step's weights total zero, for example because every label is ignored, the step changes nothing and reports a loss of 0. With a
/// plain mean loss, such a batch is an error.
/// </remarks>
public readonly record struct LossSum(Tensor Sum, double Weight)
{
    /// <summary>The other numbers that are to be told of these samples, in evaluations only.</summary>
    internal IReadOnlyList<(string Name, Func<(double Sum, double Weight)> Measure)> Metrics { get; private init; } = [];

    /// <summary>
    /// Returns this loss with an additional evaluation metric. Evaluation accumulates the metric's sum and weight over all samples and
    /// ranks, and reports their ratio in <see cref="EvaluationReport.Metrics"/>.
    /// </summary>
    /// <param name="name">The metric's name; must be the same on every rank and batch.</param>
    /// <param name="measure">Returns the metric's sum and weight for this batch. Not called during training steps.</param>
    public LossSum WithMetric(string name, Func<(double Sum, double Weight)> measure)
    {
        ArgumentException.ThrowIfNullOrEmpty(name);
        ArgumentNullException.ThrowIfNull(measure);
        return this with { Metrics = [.. Metrics ?? [], (name, measure)] };
    }

    /// <summary>Creates a loss from a mean over <paramref name="samples"/> samples.</summary>
    public static LossSum OfMean(Tensor mean, long samples)
    {
        ArgumentNullException.ThrowIfNull(mean);
        ArgumentOutOfRangeException.ThrowIfLessThan(samples, 1);
        return new LossSum(mean * samples, samples);
    }

    /// <summary>Computes the cross-entropy over the non-ignored labels, weighted as in <c>torch.nn.functional.cross_entropy</c>.</summary>
    /// <param name="output">The logits: [n, classes], [n, …, classes] or [n, classes, …].</param>
    /// <param name="labels">
    /// Class indices, [n] or [n, …]. If both layouts of the logits fit, the class dimension is taken to be last, and the process warns
    /// once: use the overload that takes the class dimension.
    /// </param>
    /// <param name="classWeights">The weight of each class, [classes]; null for equal weights.</param>
    /// <param name="ignoredLabel">The label value to ignore, like <c>ignore_index</c> in PyTorch.</param>
    public static LossSum CrossEntropy(Tensor output, Tensor labels, Tensor? classWeights = null, long ignoredLabel = -100)
    {
        ArgumentNullException.ThrowIfNull(output);
        ArgumentNullException.ThrowIfNull(labels);
        if (output.dim() <= 2 || !Fits(output, labels, 1)) return OverLastDimension(output, labels, classWeights, ignoredLabel);
        if (!Fits(output, labels, (int)output.dim() - 1)) return CrossEntropy(output, labels, 1, classWeights, ignoredLabel);
        // Strides cannot decide: a convolution's output that was transposed to put the classes last looks like the opposite.
        ClassDimensionWarning.OfThisProcess.Report(output);
        return OverLastDimension(output, labels, classWeights, ignoredLabel);
    }

    /// <summary>Computes the cross-entropy over the non-ignored labels, for logits whose classes are in a given dimension.</summary>
    /// <param name="output">The logits.</param>
    /// <param name="labels">Class indices, with the logits' other dimensions.</param>
    /// <param name="classDimension">1 for PyTorch's layout [n, classes, …], or -1 for [n, …, classes].</param>
    /// <param name="classWeights">The weight of each class, [classes]; null for equal weights.</param>
    /// <param name="ignoredLabel">The label value to ignore, like <c>ignore_index</c> in PyTorch.</param>
    /// <exception cref="ArgumentException">The shapes do not fit.</exception>
    public static LossSum CrossEntropy(
        Tensor output, Tensor labels, int classDimension, Tensor? classWeights = null, long ignoredLabel = -100)
    {
        ArgumentNullException.ThrowIfNull(output);
        ArgumentNullException.ThrowIfNull(labels);
        int dimension = classDimension < 0 ? classDimension + (int)output.dim() : classDimension;
        if (dimension < 0 || dimension >= output.dim() || !Fits(output, labels, dimension))
        {
            throw new ArgumentException(
                $"logits of shape [{string.Join(", ", output.shape)}] with the classes in dimension {classDimension} do not fit labels of "
                + $"shape [{string.Join(", ", labels.shape)}]",
                nameof(classDimension));
        }

        Tensor classesLast = dimension == output.dim() - 1 ? output : output.movedim([dimension], [-1]);
        return OverLastDimension(classesLast, labels, classWeights, ignoredLabel);
    }

    private static bool Fits(Tensor output, Tensor labels, int classDimension) =>
        labels.shape.SequenceEqual(output.shape.Where((_, dimension) => dimension != classDimension));

    private static LossSum OverLastDimension(Tensor output, Tensor labels, Tensor? classWeights, long ignoredLabel)
    {
        Tensor flat = labels.reshape(-1);
        Tensor sum = nn.functional.cross_entropy(output.reshape(-1, output.shape[^1]), flat, classWeights, ignoredLabel, nn.Reduction.Sum);
        using DisposeScope scope = NewDisposeScope();
        Tensor known = PinnedMemory.PreferHost(labels);
        if (classWeights is null) return new LossSum(sum, known.ne(ignoredLabel).sum().ToInt64());
        Tensor weights = PinnedMemory.PreferHost(classWeights), counted = known.masked_select(known.ne(ignoredLabel));
        return new LossSum(sum, weights.index_select(0, PinnedMemory.Upload(counted, weights.device)).sum(ScalarType.Float64).ToDouble());
    }
}

/// <summary>
/// The loss function that a <see cref="Trainer"/> minimizes, returning either a mean over samples or a <see cref="LossSum"/>. Use it to
/// choose between the two forms at run time. Immutable.
/// </summary>
public sealed class Objective
{
    /// <summary>Creates an objective from a function that maps outputs and labels to the batch's mean loss.</summary>
    public Objective(Func<Tensor, Tensor, Tensor> mean)
        : this(mean ?? throw new ArgumentNullException(nameof(mean)), null) { }

    /// <summary>Creates an objective from a function that maps outputs and labels to a <see cref="LossSum"/>.</summary>
    public Objective(Func<Tensor, Tensor, LossSum> sum)
        : this(null, sum ?? throw new ArgumentNullException(nameof(sum))) { }

    private Objective(Func<Tensor, Tensor, Tensor>? mean, Func<Tensor, Tensor, LossSum>? sum) => (Mean, Sum) = (mean, sum);

    /// <summary>Returns an objective that also passes each batch's loss (the mean or the sum) to <paramref name="watch"/>.</summary>
    public Objective Watched(Action<Tensor> watch)
    {
        ArgumentNullException.ThrowIfNull(watch);
        return Sum is { } sum
            ? new Objective((output, labels) => Seen(sum(output, labels), static loss => loss.Sum)) { OffersLabels = OffersLabels }
            : new Objective((output, labels) => Seen(Mean!(output, labels), static loss => loss));

        T Seen<T>(T loss, Func<T, Tensor> valueOf)
        {
            watch(valueOf(loss));
            return loss;
        }
    }

    /// <summary>Whether the model may compute the loss itself; see <see cref="ChunkedCrossEntropy"/>.</summary>
    internal bool OffersLabels { get; init; }

    /// <summary>Null where there is a <see cref="Sum"/>.</summary>
    internal Func<Tensor, Tensor, Tensor>? Mean { get; }

    /// <summary>Null where there is a <see cref="Mean"/>.</summary>
    internal Func<Tensor, Tensor, LossSum>? Sum { get; }
}
