namespace Skein.Core.Chaos;

/// <summary>The kinds of fault that can be injected into a job.</summary>
internal enum FaultKind
{
    /// <summary>A rank's process is killed (SIGKILL).</summary>
    Kill,

    /// <summary>A rank's process is stopped, and later continued (SIGSTOP, SIGCONT).</summary>
    Stop,

    /// <summary>A rank's computation is slowed down.</summary>
    Slow,

    /// <summary>A rank is cut off from the network in both directions.</summary>
    Partition,

    /// <summary>A bit of a rank's parameters is flipped.</summary>
    Corrupt,

    /// <summary>A rank's disk writes fail as if the disk were full.</summary>
    DiskFull,
}

/// <summary>One scheduled fault to inject.</summary>
/// <param name="Kind">The kind of fault.</param>
internal sealed record Fault(FaultKind Kind)
{
    /// <summary>The affected rank, as numbered by the launcher; null for all ranks.</summary>
    public int? Rank { get; init; }

    /// <summary>When the fault occurs, relative to the start of the ranks. Ignored if <see cref="Step"/> is set.</summary>
    public TimeSpan At { get; init; }

    /// <summary>The one-based training step before which the fault occurs; null to use <see cref="At"/>.</summary>
    public long? Step { get; init; }

    /// <summary>How long the fault lasts; null for instantaneous or permanent faults.</summary>
    public TimeSpan? Length { get; init; }

    /// <summary>The slowdown factor of a slow rank, 1 or more.</summary>
    public double Factor { get; init; } = 1;

    /// <summary>
    /// A non-negative random number that selects the fault's target within the rank, such as which parameter is corrupted.
    /// </summary>
    public long Draw { get; init; }

    /// <summary>True if it goes on until the job ends.</summary>
    internal bool Stays => Length is null && Kind is FaultKind.Slow or FaultKind.DiskFull;
}
