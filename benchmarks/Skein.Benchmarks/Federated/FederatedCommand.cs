using System.CommandLine;

namespace Skein.Benchmarks.Federated;

/// <summary>The benchmarks of federated learning.</summary>
internal static class FederatedCommand
{
    public static Command Create() => new("federated", "Benchmarks of federated learning")
    {
        SimulationThroughput.Command(),
        SimulationMemory.Command(),
        FederatedAccuracy.Command(),
        FederatedQuality.Command(),
        CoordinatorBenchmark.Command(),
        CoordinatorChaos.Command(),
        FleetBenchmark.Command(),
        PrivateStepBenchmark.Command(),
    };
}
