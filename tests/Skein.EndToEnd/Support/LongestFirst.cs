using Skein.EndToEnd.Compatibility;
using Skein.EndToEnd.Packages;
using Skein.EndToEnd.Platforms;
using Xunit.Sdk;
using Xunit.v3;

[assembly: TestCollectionOrderer(typeof(Skein.EndToEnd.LongestFirst))]

namespace Skein.EndToEnd;

/// <summary>Starts the classes that take minutes first. Started last, one would run alone and leave the cores idle.</summary>
public sealed class LongestFirst : ITestCollectionOrderer
{
    private static readonly string[] Longest =
    [
        nameof(DocumentedCommandTests),

        // These run together, because their builds would delay the processes of the fault tests.
        nameof(PublishedProgramTests), nameof(ProgramFromPackagesTests), nameof(InstallTests), nameof(InstalledToolTests),
        nameof(ReleasedRunTests), nameof(ArmTests),

        nameof(KubernetesTestCluster), nameof(FederatedServerTests), nameof(SubmitSshTests), nameof(SlurmTests), nameof(ElasticNodesTests),
        nameof(ElasticChaosTests), nameof(SubmitSlurmTests), nameof(ElasticTests), nameof(GossipPushTests),
        nameof(ParameterServerFailureTests), nameof(TrainFailureTests), nameof(GarbageCollectionTests), nameof(LauncherEdgeTests),
        nameof(ModelParallelTests), nameof(ParameterServerLaunchTests), nameof(JobTests), nameof(TelemetryTests), nameof(SampleTests),
    ];

    public IReadOnlyCollection<TTestCollection> OrderTestCollections<TTestCollection>(IReadOnlyCollection<TTestCollection> testCollections)
        where TTestCollection : ITestCollection =>
    [
        .. testCollections.OrderBy(static collection =>
            Longest.TakeWhile(name => !collection.TestCollectionDisplayName.Contains(name, StringComparison.Ordinal)).Count()),
    ];
}
