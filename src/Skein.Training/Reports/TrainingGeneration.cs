namespace Skein.Training.Reports;

/// <summary>Describes one generation of an elastic run: a period during which the set of ranks is fixed. The same on all ranks.</summary>
internal sealed record TrainingGeneration
{
    /// <summary>The generation's zero-based number. A number is skipped when a rendezvous did not lead to any training.</summary>
    public required long Generation { get; init; }

    /// <summary>The number of steps that the run had completed when this generation started.</summary>
    public required long Step { get; init; }

    /// <summary>The number of samples that the run had consumed, across all ranks, when this generation started.</summary>
    public required long Samples { get; init; }

    /// <summary>The number of ranks in this generation.</summary>
    public required int WorldSize { get; init; }

    /// <summary>
    /// The process number that each member was launched with, indexed by its rank in this generation. Ranks are renumbered in each
    /// generation, but process numbers are not.
    /// </summary>
    public required IReadOnlyList<int> Members { get; init; }

    /// <summary>
    /// The transport used for collectives (<see cref="ProcessGroup.TransportName"/>), which determines the floating-point
    /// summation order; null without a process group.
    /// </summary>
    public string? Transport { get; init; }

    /// <summary>The number of the previous generation's ranks that failed.</summary>
    public required int Lost { get; init; }

    /// <summary>The number of ranks that joined the job at the start of this generation.</summary>
    public required int Joined { get; init; }

    /// <summary>The number of previously completed steps that were lost and must be repeated in this generation.</summary>
    public required long StepsLost { get; init; }

    /// <summary>A human-readable reason why this generation started.</summary>
    public required string Reason { get; init; }

    /// <summary>The time at which this generation started, by the clock of one of its ranks.</summary>
    public required DateTime Time { get; init; }

    /// <summary>The end time and cumulative sample count of this generation's first step; null until a step completes.</summary>
    public StepMark? First { get; init; }

    /// <summary>The end time and cumulative sample count of this generation's latest step.</summary>
    public StepMark? Last { get; init; }
}

/// <summary>The time at which a training step ended, and the total number of samples consumed by then across all ranks.</summary>
/// <param name="Time">When that was, by the clock of a rank.</param>
/// <param name="Samples">All samples that had been used by then, over all ranks.</param>
internal sealed record StepMark(DateTime Time, long Samples);
