namespace Skein.Jobs;

// The options with which a tuner compares and pauses its trials.
public sealed partial record JobSpec
{
    /// <summary>
    /// Report <see cref="TrainSummary.ValidationMetrics"/>. A workload without a validation split holds out a tenth of its training
    /// samples, at most 10,000, which are the same for every seed.
    /// </summary>
    [JobOption(
        HelpGroup.Tuning, Effect.Rows, "--validation-metrics",
        "Report the final metrics on the validation split; a workload without one holds out a tenth of its training samples")]
    public bool ValidationMetrics { get; init; }

    /// <summary>The fraction of the planned steps, above 0 and at most 1, after which the run saves a checkpoint and its model.</summary>
    [JobOption(
        HelpGroup.Tuning, Effect.Placement, "--pause-at", "F",
        "Save a checkpoint and stop after this fraction of the planned steps; --resume continues the same run", Above = 0, AtMost = 1,
        IsRecorded = false)]
    public double? PauseAt { get; init; }
}
