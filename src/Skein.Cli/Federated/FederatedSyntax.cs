using System.CommandLine;
using Skein.Jobs.Specification;
using Skein.Jobs.Strategies;
using Skein.Workloads;

namespace Skein.Cli.Federated;

/// <summary>The flags of the <c>skein federated</c> commands that train.</summary>
internal static class FederatedSyntax
{
    public static readonly Option<string?> WorkloadName = NewOption.Text(
        "--workload", "W",
        $"Workload to train: {string.Join(", ", Workload.All.Select(static workload => workload.Name))}, or one from --workloads "
        + "[default: digits; for a client, the coordinator's]");

    private static readonly Option<string?> Algorithm = NewOption.Text(
        "--strategy", "S",
        $"Aggregation algorithm: {FederatedJob.StrategyNames} [default: fedavg; fedavgm to segment; fedadam or fednorm for fleets]");

    /// <summary>Returns the flags of every option that simulations or coordinators accept. They count rounds, not epochs.</summary>
    public static IEnumerable<Option> Flags(StrategySet accepting)
    {
        IEnumerable<Option> flags = JobOption.Flags
            .Where(option => option.IsFor(accepting) && option.Name is not ("--workload" or "--strategy" or "--epochs"))
            .Select(static option => JobFlags.Federated(option.Name));
        return [WorkloadName, Algorithm, .. flags.Except(CommonOptions.All)];
    }

    public static JobSpec Read(ParseResult parsed) => JobFlags.Read(parsed) with
    {
        Workload = parsed.GetValue(WorkloadName),
        Strategy = StrategyTable.FederatedKind.Name + (parsed.GetValue(Algorithm) is { } algorithm ? $":{algorithm}" : ""),
    };
}
