using Skein.Hosting.Launching;
using Skein.Jobs.Results;
using Skein.Jobs.Status;
using Skein.Jobs.Workers;

namespace Skein.Jobs.Resolving;

/// <summary>The process in which a job runs. All stages and copies of the job share it.</summary>
internal sealed record JobContext
{
    public HostSettings Host { get; init; } = new();

    /// <summary>Times the job in this process.</summary>
    public PhaseClock Phases { get; init; } = new();

    /// <summary>This process's part in <c>status.json</c>.</summary>
    public WorkerStatus Status { get; init; } = new();

    /// <summary>The choice of <c>--workers auto</c>, if this process has made it; or null.</summary>
    public WorkerPlacement? Placement { get; init; }

    /// <inheritdoc cref="JobRunner.Rows"/>
    public string? ProgramRows { get; init; }

    /// <inheritdoc cref="JobRunner.Finished"/>
    public Action<TrainSummary>? Finished { get; init; }

    /// <inheritdoc cref="JobRunner.Stopped"/>
    public Action<string>? Stopped { get; init; }

    /// <inheritdoc cref="ProgramRanks.ShareResult"/>
    public Action<ProcessGroup, TrainSummary?>? ShareResult { get; init; }
}
