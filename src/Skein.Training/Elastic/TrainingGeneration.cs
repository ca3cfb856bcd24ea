namespace Skein.Training.Elastic;

/// <summary>A period of a run with a fixed set of ranks. Equal on all ranks.</summary>
public sealed record TrainingGeneration
{
    /// <summary>The generation's number, from 0. Rendezvous that led to no training leave gaps.</summary>
    public required long Generation { get; init; }

    /// <summary>The total steps done at its start.</summary>
    public required long Step { get; init; }

    /// <summary>The total samples used at its start, over all ranks.</summary>
    public required long Samples { get; init; }

    /// <summary>The number of ranks.</summary>
    public required int WorldSize { get; init; }

    /// <summary>The launch number of each rank's process, by rank.</summary>
    public required IReadOnlyList<int> Members { get; init; }

    /// <summary>
    /// The <see cref="Collectives.ProcessGroup.TransportName"/>, which determines the order of summation; null without a process group.
    /// </summary>
    public string? Transport { get; init; }

    /// <summary>The number of the previous generation's ranks that failed.</summary>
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
