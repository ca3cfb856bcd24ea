namespace Skein.Training.Elastic;

/// <summary>A stretch of a training during which it had the same ranks. All ranks are told of it alike.</summary>
public sealed record TrainingGeneration
{
    /// <summary>From 0; one more whenever the ranks have met again, so that some numbers may be missing.</summary>
    public required long Generation { get; init; }

    /// <summary>All steps that had been done when it began.</summary>
    public required long Step { get; init; }

    /// <summary>All samples that had been used by then, over all ranks.</summary>
    public required long Samples { get; init; }

    /// <summary>The number of ranks.</summary>
    public required int WorldSize { get; init; }

    /// <summary>The numbers that their processes were started with, by rank.</summary>
    public required IReadOnlyList<int> Members { get; init; }

    /// <summary>
    /// The name of what connected them (<see cref="Collectives.ProcessGroup.TransportName"/>), by which the order of sums is chosen; null
    /// where they have no group.
    /// </summary>
    public string? Transport { get; init; }

    /// <summary>The number of ranks of the generation before that were lost.</summary>
    public required int Lost { get; init; }

    /// <summary>The number of new ranks.</summary>
    public required int Joined { get; init; }

    /// <summary>The number of steps that had been done and have to be done again.</summary>
    public required long StepsLost { get; init; }

    /// <summary>Why it began, in words.</summary>
    public required string Reason { get; init; }

    /// <summary>The time at which it began, by the clock of a rank.</summary>
    public required DateTime Time { get; init; }

    /// <summary>Its first step; null while there is none.</summary>
    public StepMark? First { get; init; }

    /// <summary>Its last step so far.</summary>
    public StepMark? Last { get; init; }
}

/// <summary>The end of a step.</summary>
/// <param name="Time">When that was, by the clock of a rank.</param>
/// <param name="Samples">All samples that had been used by then, over all ranks.</param>
public sealed record StepMark(DateTime Time, long Samples);
