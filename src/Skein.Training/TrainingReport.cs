using System.Collections.ObjectModel;

namespace Skein.Training;

/// <summary>The record of one optimizer step; handed to <see cref="Trainer{TBatch}.StepCompleted"/> on the training thread.</summary>
/// <param name="Step">The number of steps done in this fit, this one included.</param>
/// <param name="Epoch">The epoch, from 0, counted over all fits of the trainer.</param>
/// <param name="Loss">
/// The mean loss over the global batch, before the update; 0 where nothing in it had a weight, so that nothing was updated.
/// </param>
/// <param name="Samples">The size of the global batch.</param>
/// <param name="LearningRate">The first parameter group's learning rate.</param>
/// <param name="GradientNorm">
/// The gradients' norm before clipping. Where they are not clipped it is known in every hundredth step, if this rank updates the whole
/// model; else null.
/// </param>
/// <param name="ComputeTime">This rank's time without communication.</param>
/// <param name="CommunicationTime">How long this rank waited for others.</param>
public readonly record struct StepInfo(
    long Step, int Epoch, float Loss, int Samples, double LearningRate, double? GradientNorm, TimeSpan ComputeTime,
    TimeSpan CommunicationTime)
{
    /// <summary>The phases of this rank's time since the step before.</summary>
    public StepPhases Phases { get; init; }

    /// <summary>
    /// True if the loss of this rank's own samples was a number: where it begins not to be, <see cref="Loss"/> is none on all.
    /// </summary>
    public bool OwnLossIsFinite { get; init; } = true;

    /// <summary>The mean loss of this rank's own samples; null where it has none, or another rank computes it.</summary>
    public double? OwnLoss { get; init; }

    /// <summary>The number of the step's samples that were this rank's.</summary>
    public int OwnSamples { get; init; }

    /// <summary>The distance between the ranks of a <see cref="Gossip"/>, in the steps in which it is measured; else null.</summary>
    public double? ConsensusDistance { get; init; }

    /// <summary>
    /// The number of others' updates that the first parameter server made between this worker's pulls before and after the step; null
    /// without servers, and where workers are synchronous.
    /// </summary>
    public long? UpdateStaleness { get; init; }

    /// <summary>The time of all <see cref="Phases"/> over <see cref="Trainer{TBatch}.PlannedStep"/>; null without a plan.</summary>
    public double? TimesPlanned { get; init; }
}

/// <summary>The record of a fit. Losses are global, times are this rank's.</summary>
public sealed record TrainingReport
{
    /// <summary>The number of losses that <see cref="LossHistory"/> keeps.</summary>
    public const int LossHistoryLimit = 10_000;

    /// <summary>The number of optimizer steps, with those of the others before this rank came into the fit.</summary>
    public required long Steps { get; init; }

    /// <summary>The number of whole epochs.</summary>
    public required int Epochs { get; init; }

    /// <summary>Samples used, over all ranks.</summary>
    public required long Samples { get; init; }

    /// <summary>The mean loss per sample over the last epoch, or the part of it that was run.</summary>
    public required double TrainLoss { get; init; }

    /// <summary>
    /// One number per step: the mean loss over the global batch before that step's update. The last <see cref="LossHistoryLimit"/>.
    /// </summary>
    public required IReadOnlyList<float> LossHistory { get; init; }

    /// <summary>Why the fit ended.</summary>
    public FitEnd End { get; init; }

    /// <summary>
    /// The findings of <see cref="Trainer{TBatch}.Validation"/>, in order. The last that was the best is the best of all.
    /// </summary>
    public IReadOnlyList<EvaluationInfo> Evaluations { get; init; } = [];

    /// <summary>From the first step's start to the last one's end.</summary>
    public required TimeSpan WallTime { get; init; }

    /// <summary>The part of <see cref="WallTime"/> that was not communication.</summary>
    public required TimeSpan ComputeTime { get; init; }

    /// <summary>The part of <see cref="WallTime"/> that this rank waited for others.</summary>
    public required TimeSpan CommunicationTime { get; init; }

    /// <summary><see cref="Samples"/> per second of <see cref="WallTime"/>.</summary>
    public double SamplesPerSecond => WallTime > TimeSpan.Zero ? Samples / WallTime.TotalSeconds : 0;
}

/// <summary>The result of an evaluation, over all ranks.</summary>
/// <param name="Loss">The mean loss per sample, or per unit of weight of a <see cref="LossSum"/>; NaN if all of it has none.</param>
/// <param name="Accuracy">
/// The share of samples with a label from 0 whose largest output it is; null when labels are not class numbers.
/// </param>
/// <param name="Samples">The number of samples.</param>
public sealed record EvaluationReport(double Loss, double? Accuracy, long Samples)
{
    /// <summary>The other measures of the loss (<see cref="LossSum.WithMetric"/>), by name.</summary>
    public IReadOnlyDictionary<string, double> Metrics { get; init; } = ReadOnlyDictionary<string, double>.Empty;
}

/// <summary>A fit was cancelled. Its report tells what had been done by then.</summary>
public sealed class TrainingCanceledException : OperationCanceledException
{
    internal TrainingCanceledException(string message, TrainingReport report, long? savedStep, CancellationToken cancellationToken)
        : base(message, cancellationToken) => (Report, SavedStep) = (report, savedStep);

    /// <summary>
    /// The step after which all that was learned is in a checkpoint, from which the same training can go on; null where none was asked for
    /// (<see cref="Trainer{TBatch}.RequestCheckpoint"/>), or it could not be written. The same on every rank.
    /// </summary>
    public long? SavedStep { get; }

    /// <summary>The record of the fit until it was cancelled.</summary>
    public TrainingReport Report { get; }
}
