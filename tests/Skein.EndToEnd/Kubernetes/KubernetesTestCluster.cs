namespace Skein.EndToEnd;

/// <summary>A real control plane with one stand-in node, shared by all Kubernetes tests. Each test has its own namespace.</summary>
[CollectionDefinition(nameof(KubernetesTestCluster))]
public sealed class KubernetesTestCluster : IAsyncLifetime, ICollectionFixture<KubernetesTestCluster>
{
    private ControlPlane? plane;
    private StandInKubelet? kubelet;

    /// <summary>The control plane. Skips the test if Kubernetes is not installed.</summary>
    internal ControlPlane Plane
    {
        get
        {
            Assert.SkipWhen(plane is null, ControlPlane.Missing);
            return plane!;
        }
    }

    internal StandInKubelet Kubelet => kubelet!;

    public async ValueTask InitializeAsync()
    {
        plane = await ControlPlane.StartAsync();
        if (plane is not null) kubelet = await StandInKubelet.StartAsync(plane.Client);
    }

    public async ValueTask DisposeAsync()
    {
        if (kubelet is not null) await kubelet.DisposeAsync();
        if (plane is not null) await plane.DisposeAsync();
    }
}
