using Skein.Data.Prediction;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Workloads.Tasks;

/// <summary>
/// A <see cref="LearningTask"/> with metrics and a baseline of its own, whose data has no <see cref="TrainingData.Target"/>. If it is also
/// an <see cref="ILearnerTask"/>, no trainer evaluates its model. Only rank 0 calls its methods.
/// </summary>
internal interface IScoredTask
{
    /// <summary>The metrics by which models can be compared. The first is the main one.</summary>
    IReadOnlyList<TaskMetric> Metrics { get; }

    /// <summary>Fits what must follow training, such as a threshold, and returns the description to save. It may set buffers.</summary>
    ModelDescription Calibrate(ScoreContext context) => context.Description;

    /// <summary>Measures a model and the baseline on the context's test split.</summary>
    TaskScore Score(ScoreContext context);
}

/// <summary>A key of <see cref="TaskScore.Metrics"/>, and whether a higher value is better.</summary>
internal sealed record TaskMetric(string Name, bool Maximizes);

/// <summary>Why a model is measured.</summary>
internal enum ScorePurpose
{
    /// <summary>For the run's test metrics.</summary>
    Test,

    /// <summary>For its validation metrics: the validation split has replaced the test split.</summary>
    Validation,

    /// <summary>For the metrics of the model of <c>--init-from</c>, which has replaced the trained one.</summary>
    Initial,
}

/// <summary>What an <see cref="IScoredTask"/> measures. It owns none of it.</summary>
/// <param name="Options">The job.</param>
/// <param name="Description">The model's description.</param>
/// <param name="Model">The whole model, on the CPU, in float32 and in evaluation mode.</param>
/// <param name="Data">The job's data.</param>
/// <param name="Purpose">Why the model is measured.</param>
internal sealed record ScoreContext(
    TaskOptions Options, ModelDescription Description, nn.Module<Tensor, Tensor> Model, TrainingData Data, ScorePurpose Purpose);

/// <summary>A split that only its task's learner can read.</summary>
internal abstract class OpaqueRows : Dataset<(Tensor Features, Tensor Labels)>
{
    public sealed override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device) =>
        throw new NotSupportedException("this data has no batches of tensors");
}

/// <inheritdoc/>
internal sealed class OpaqueRows<T> : OpaqueRows
{
    /// <param name="content">The task's own form of the rows.</param>
    /// <param name="count">Their number.</param>
    /// <param name="digest">Identifies the data. A checkpoint with another is refused.</param>
    public OpaqueRows(T content, int count, string digest) => (Content, Count, PreprocessingDigest) = (content, count, digest);

    public T Content { get; }

    public override int Count { get; }
}
