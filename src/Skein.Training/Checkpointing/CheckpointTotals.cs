namespace Skein.Training.Checkpointing;

/// <summary>The totals of a run's checkpoints, which carry over from one fit to the next. Ranks exchange them as JSON.</summary>
/// <param name="Written">The number of completed checkpoints.</param>
/// <param name="Pause">The time that checkpoints have blocked training.</param>
/// <param name="ResumedFrom">The step of the last checkpoint that the run resumed from; null for none.</param>
internal sealed record CheckpointTotals(int Written, TimeSpan Pause, long? ResumedFrom)
{
    /// <summary>The start of the running checkpoint interval (<see cref="TrainingCheckpoints.IntervalStart"/>).</summary>
    public DateTimeOffset? Since { get; init; }

    /// <summary>The time at which the run would have started, had it never been stopped.</summary>
    public DateTimeOffset? Origin { get; init; }
}
