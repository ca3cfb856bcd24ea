using Skein.EndToEnd.Compatibility;
using Xunit.Sdk;
using Xunit.v3;

[assembly: TestCollectionOrderer(typeof(Skein.EndToEnd.LongestFirst))]

namespace Skein.EndToEnd;

/// <summary>Starts the classes that take minutes first. Started last, one would run alone and leave the cores idle.</summary>
public sealed class LongestFirst : ITestCollectionOrderer
{
    private static readonly string[] Longest =
    [
        nameof(DocumentedCommandTests), nameof(KubernetesTestCluster), nameof(FederatedServerTests), nameof(SubmitSshTests),
        nameof(SlurmTests), nameof(ElasticNodesTests), nameof(ElasticChaosTests), nameof(ElasticTests), nameof(GossipPushTests),
        nameof(ParameterServerFailureTests), nameof(TrainFailureTests), nameof(ReleasedRunTests), nameof(GarbageCollectionTests),
        nameof(JobTests), nameof(TelemetryTests), nameof(SampleTests),
    ];

    public IReadOnlyCollection<TTestCollection> OrderTestCollections<TTestCollection>(IReadOnlyCollection<TTestCollection> testCollections)
        where TTestCollection : ITestCollection =>
    [
        .. testCollections.OrderBy(static collection =>
            Longest.TakeWhile(name => !collection.TestCollectionDisplayName.Contains(name, StringComparison.Ordinal)).Count()),
    ];
}
