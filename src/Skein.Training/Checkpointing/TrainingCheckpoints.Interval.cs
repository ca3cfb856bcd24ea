namespace Skein.Training.Checkpointing;

/// <content>
/// Decides when a checkpoint is due by time (<see cref="CheckpointOptions.Interval"/>), and records why each one was saved. A milestone is
/// a step from which a longer run would start: the last step, or the start of the learning rate's final decay.
/// </content>
public sealed partial class TrainingCheckpoints
{
    // The time at which the run would have started, had it never been stopped.
    private DateTimeOffset runStart;
    private bool isMilestoneDue;

    // Whether the due milestone is the start of the learning rate's final decay.
    private bool precedesDecay;

    /// <summary>The start of the running <see cref="CheckpointOptions.Interval"/>.</summary>
    internal DateTimeOffset IntervalStart { get; private set; }

    /// <summary>
    /// Whether a checkpoint is due, because the interval is over or a milestone is reached. Always false except on the main rank, which
    /// decides for all because their clocks differ.
    /// </summary>
    internal bool IsDue =>
        options.Interval is { } interval && (isMilestoneDue || options.Clock.GetUtcNow() - IntervalStart >= interval) && strategy.IsMain;

    /// <summary>Whether the run has trained for at least one interval, over all its restarts.</summary>
    internal bool HasOutlastedInterval => options.Clock.GetUtcNow() - runStart >= options.Interval;

    /// <summary>Whether the ranks save because the job is stopping, and not because a user wants to keep the step.</summary>
    internal bool IsStopping { get; set; }

    /// <summary>Continues the interval of an earlier fit, so that frequent membership changes do not prevent saving.</summary>
    internal void ContinueInterval(CheckpointTotals earlier)
    {
        IntervalStart = earlier.Since ?? IntervalStart;
        runStart = earlier.Origin ?? runStart;
    }

    /// <summary>Makes a checkpoint due, because the run has reached a milestone.</summary>
    internal void RequestMilestone(bool beginsDecay)
    {
        isMilestoneDue = true;
        precedesDecay |= beginsDecay;
    }

    /// <summary>Adds this instance's checkpoints to the totals of the run's earlier fits.</summary>
    internal CheckpointTotals AddTo(CheckpointTotals earlier) =>
        new(earlier.Written + Written, earlier.Pause + Pause, ResumedFrom ?? earlier.ResumedFrom)
        {
            Since = IntervalStart,
            Origin = runStart,
        };

    private void RestartInterval()
    {
        IntervalStart = options.Clock.GetUtcNow();
        isMilestoneDue = false;
        precedesDecay = false;
    }

    /// <summary>
    /// Flags a checkpoint that Skein's defaults have caused, and that no user has asked for:
    /// <list type="bullet">
    /// <item><em>Automatic</em>: the default interval or a stop has caused it. Skein may delete it.</item>
    /// <item><em>Optional</em>: the default interval of a job on one host has caused it, or the host's token has stopped a job that
    /// asked for no checkpoint. It is automatic too, and a program's new run may replace it.</item>
    /// </list>
    /// </summary>
    private CheckpointIndex AddRetentionFlags(CheckpointIndex index)
    {
        bool isCausedByInterval = IsDue && options.EverySteps is null;
        bool isOptional = IsStopping ? options.IsStopOptional : isCausedByInterval && options.IsIntervalOptional;
        bool isAutomatic = isOptional || (options.IsAutomatic && (isCausedByInterval || IsStopping));
        return index with { IsAutomatic = isAutomatic, IsOptional = isOptional, PrecedesDecay = precedesDecay };
    }
}
