namespace Skein.Training.Checkpointing;

/// <summary>The totals of a run's checkpoints.</summary>
/// <param name="Written">The number that were completed.</param>
/// <param name="Pause">The time that training was blocked by them.</param>
/// <param name="ResumedFrom">The step of the last one that the run resumed from; null for none.</param>
internal sealed record CheckpointTotals(int Written, TimeSpan Pause, long? ResumedFrom)
{
    /// <inheritdoc cref="TrainingCheckpoints.IntervalStart"/>
    public DateTimeOffset? Since { get; init; }

    /// <summary>The time at which the run would have started, had it never been stopped.</summary>
    public DateTimeOffset? Origin { get; init; }
}
