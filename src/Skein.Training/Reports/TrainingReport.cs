using System.Collections.ObjectModel;
using Skein.Training.Reports;

namespace Skein.Training;

/// <summary>Describes one optimizer step. Passed to <see cref="Trainer{TBatch}.StepCompleted"/> on the training thread.</summary>
/// <remarks>
/// In a single process on a GPU, the step may still be running. Reading <see cref="Loss"/>, <see cref="GradientNorm"/>,
/// <see cref="OwnLoss"/> or <see cref="OwnLossIsFinite"/> then waits for it, like <c>loss.item()</c>, so read them only to report them.
/// </remarks>
/// <param name="Step">The number of steps done in this fit, this one included.</param>
/// <param name="Epoch">The epoch, from 0, counted over all fits of the trainer.</param>
/// <param name="Loss">
/// The mean loss over the global batch, before the update; 0 if the batch had zero weight and the update was skipped.
/// </param>
/// <param name="Samples">The size of the global batch.</param>
/// <param name="LearningRate">The first parameter group's learning rate.</param>
/// <param name="GradientNorm">
/// The gradient norm before clipping. Without clipping it is computed every 100th step, if this rank updates the whole model; otherwise
/// null.
/// </param>
/// <param name="ComputeTime">This rank's time without communication; on a GPU, the host's time.</param>
/// <param name="CommunicationTime">How long this rank waited for others.</param>
public readonly record struct StepInfo(
    long Step, int Epoch, float Loss, int Samples, double LearningRate, double? GradientNorm, TimeSpan ComputeTime,
    TimeSpan CommunicationTime)
{
    private readonly StepNumbers known = new(Loss, GradientNorm, OwnLoss: null, OwnLossIsFinite: true);

    /// <summary>The mean loss over the global batch, before the update; 0 if the batch had zero weight.</summary>
    public float Loss { get => Numbers.Loss; init => Numbers = Numbers with { Loss = value }; }

    /// <summary>The gradient norm before clipping; null if it was not computed.</summary>
    public double? GradientNorm { get => Numbers.GradientNorm; init => Numbers = Numbers with { GradientNorm = value }; }

    /// <summary>The numbers, if they may still be on a GPU; otherwise null.</summary>
    internal Lazy<StepNumbers>? Unread { get; init; }

    private StepNumbers Numbers
    {
        get => Unread?.Value ?? known;
        init
        {
            known = value;
            Unread = null;
        }
    }

    /// <summary>Whether the loss is unknown, and <see cref="Loss"/> is 0, because the program has run the backward pass itself.</summary>
    internal bool LacksLoss { get; init; }

    /// <summary>The breakdown of this rank's time since the previous step.</summary>
    internal StepPhases Phases { get; init; }

    /// <summary>
    /// Whether this rank's local loss was finite. A non-finite local loss makes <see cref="Loss"/> non-finite on all ranks, so this
    /// identifies its source.
    /// </summary>
    public bool OwnLossIsFinite { get => Numbers.OwnLossIsFinite; init => Numbers = Numbers with { OwnLossIsFinite = value }; }

    /// <summary>The mean loss over this rank's local samples; null if the rank has no samples or another rank computes the loss.</summary>
    public double? OwnLoss { get => Numbers.OwnLoss; init => Numbers = Numbers with { OwnLoss = value }; }

    /// <summary>The number of samples that this rank processed in the step.</summary>
    public int OwnSamples { get; init; }

    /// <summary>Null in steps that are not measured, and if the ranks' data would explain a difference.</summary>
    internal LocalGradient? LocalGradient { get; init; }

    /// <summary>In the first trained step of a fit that began by skipping steps, the first of those; otherwise null.</summary>
    internal long? ReplacesFrom { get; init; }

    /// <summary>
    /// With <see cref="Gossip"/>, the RMS distance of the ranks' parameters from their mean; null in steps where it is not measured.
    /// </summary>
    public double? ConsensusDistance { get; init; }

    /// <summary>
    /// The staleness of this step in parameter-server training: the number of updates from other workers that the first server applied
    /// between this worker's parameter pulls before and after the step. Null without parameter servers or with synchronous workers.
    /// </summary>
    public long? UpdateStaleness { get; init; }

    /// <summary>
    /// The step's measured time divided by the predicted step time (<see cref="Trainer{TBatch}.PlannedStep"/>); null if no prediction is
    /// set.
    /// </summary>
    public double? TimesPlanned { get; init; }

    /// <summary>The values that this rank logged for the step with <see cref="Trainer{TBatch}.Log"/>, by name.</summary>
    public IReadOnlyDictionary<string, double> Metrics
    {
        get => field ?? ReadOnlyDictionary<string, double>.Empty;
        init => field = value is { Count: > 0 } ? value : null;
    }
}

/// <summary>The results of one <c>FitAsync</c> call. Losses are over all ranks; times are measured on this rank.</summary>
public sealed record TrainingReport
{
    /// <summary>The maximum number of entries in <see cref="LossHistory"/>.</summary>
    public const int LossHistoryLimit = 10_000;

    /// <summary>The number of optimizer steps, including those taken before this rank joined the fit.</summary>
    public required long Steps { get; init; }

    /// <summary>The number of completed epochs.</summary>
    public required int Epochs { get; init; }

    /// <summary>The number of training samples processed, summed over all ranks.</summary>
    public required long Samples { get; init; }

    /// <summary>The mean loss per sample over the last epoch, or the part of it that was run.</summary>
    public required double TrainLoss { get; init; }

    /// <summary>
    /// The mean loss over the global batch at each step, before the update. Only the last <see cref="LossHistoryLimit"/> steps are kept.
    /// </summary>
    public required IReadOnlyList<float> LossHistory { get; init; }

    /// <summary>Why the fit ended.</summary>
    public FitEnd End { get; init; }

    /// <summary>
    /// The results of <see cref="Trainer{TBatch}.Validation"/>, in order. The last entry marked as best is the best overall.
    /// </summary>
    public IReadOnlyList<EvaluationInfo> Evaluations { get; init; } = [];

    /// <summary>The wall-clock time from the start of the first step to the end of the last.</summary>
    public required TimeSpan WallTime { get; init; }

    /// <summary>The part of <see cref="WallTime"/> that was not communication.</summary>
    public required TimeSpan ComputeTime { get; init; }

    /// <summary>The part of <see cref="WallTime"/> that this rank spent waiting for communication with other ranks.</summary>
    public required TimeSpan CommunicationTime { get; init; }

    /// <summary><see cref="Samples"/> per second of <see cref="WallTime"/>.</summary>
    public double SamplesPerSecond => WallTime > TimeSpan.Zero ? Samples / WallTime.TotalSeconds : 0;
}

/// <summary>The result of an evaluation, over all ranks.</summary>
/// <param name="Loss">The mean loss per sample, or per unit of weight of a <see cref="LossSum"/>; NaN if all of it has none.</param>
/// <param name="Accuracy">
/// The top-1 accuracy over samples with a non-negative label, or the accuracy of a single logit or probability for labels of 0 and 1; null
/// for other labels.
/// </param>
/// <param name="Samples">The number of samples.</param>
public sealed record EvaluationReport(double Loss, double? Accuracy, long Samples)
{
    /// <summary>The custom metrics added with <see cref="LossSum.WithMetric"/>, by name.</summary>
    public IReadOnlyDictionary<string, double> Metrics { get; init; } = ReadOnlyDictionary<string, double>.Empty;
}

/// <summary>Thrown when a fit is cancelled. Its report describes the progress up to that point.</summary>
public sealed class TrainingCanceledException : OperationCanceledException
{
    internal TrainingCanceledException(string message, TrainingReport report, long? savedStep, CancellationToken cancellationToken)
        : base(message, cancellationToken) => (Report, SavedStep) = (report, savedStep);

    /// <summary>
    /// The step at which a checkpoint was saved for resuming; null if none was requested (<see cref="Trainer{TBatch}.RequestCheckpoint"/>)
    /// or it could not be written. The same on every rank.
    /// </summary>
    public long? SavedStep { get; }

    /// <summary>The results of the fit up to its cancellation.</summary>
    public TrainingReport Report { get; }
}
