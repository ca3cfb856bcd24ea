using Skein.Collectives.Primitives;
using Skein.Jobs.Planning;

namespace Skein.Cli.Plan;

/// <summary>The validated options of <c>skein plan</c>.</summary>
/// <param name="Planner">Holds the job to plan.</param>
/// <param name="MemoryBytes">The memory limit per worker.</param>
/// <param name="Link">The network between the workers; null if it is not given.</param>
/// <param name="CheckSteps">The number of steps of the best plan to run; null for none.</param>
/// <param name="Runner">Starts the measuring processes.</param>
/// <param name="WorkloadArguments">The <c>--workloads</c> options that the printed commands need.</param>
internal sealed record PlanOptions(
    JobPlanner Planner, long MemoryBytes, NetworkEmulation? Link, int? CheckSteps, JobRunner Runner, string[] WorkloadArguments)
{
    /// <summary>The job as the user wrote it.</summary>
    public JobSpec Given { get; init; } = new();

    /// <summary>Whether the user has set the memory limit.</summary>
    public bool HasGivenMemory { get; init; }

    /// <summary>The number of hosts that are planned for. Each has equally many workers.</summary>
    public int Hosts { get; init; } = 1;

    public int WorkersPerHost => Planner.Spec.Workers!.Value / Hosts;
}
