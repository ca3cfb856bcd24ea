using Skein.Collectives.Connections;
using Skein.ParameterServer.Control;

namespace Skein.Hosting.ParameterServers;

/// <summary>Runs the coordinator of a parameter-server job and serves it over gRPC. Thread-safe.</summary>
internal sealed class CoordinatorHost : IAsyncDisposable
{
    private readonly Coordinator coordinator;
    private readonly ControlHost host;

    private CoordinatorHost(Coordinator coordinator, ControlHost host)
    {
        this.coordinator = coordinator;
        this.host = host;
    }

    /// <summary>The address at which workers and servers register.</summary>
    public IPEndPoint Endpoint => host.Endpoint;

    /// <inheritdoc cref="Coordinator.Finished"/>
    public Task<string?> Finished => coordinator.Finished;

    /// <summary>Starts the coordinator, which then waits for workers and servers to register.</summary>
    /// <param name="options">The job's size, timeouts and settings.</param>
    /// <param name="secret">Proves that a member belongs to the job.</param>
    /// <param name="listen">
    /// The address to listen on; port 0 picks a free port, within <c>SKEIN_PORTS</c> if that is set. Null means loopback.
    /// </param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    /// <exception cref="RendezvousException">The address cannot be listened at.</exception>
    public static Task<CoordinatorHost> StartAsync(
        CoordinatorOptions options, JobSecret secret, IPEndPoint? listen = null, CancellationToken cancellationToken = default) =>
        StartWithinAsync(NodeAddress.Read().Ports, options, secret, listen ?? new IPEndPoint(IPAddress.Loopback, 0), cancellationToken);

    /// <inheritdoc cref="AuthenticatedListener.StartWithin"/>
    internal static async Task<CoordinatorHost> StartWithinAsync(
        PortRange? ports, CoordinatorOptions options, JobSecret secret, IPEndPoint listen, CancellationToken cancellationToken)
    {
        var coordinator = new Coordinator(options);
        try
        {
            ControlHost host = await ControlHost.StartWithinAsync(
                ports, listen, secret, coordinator.Service, options.Logger, cancellationToken).ConfigureAwait(false);
            return new CoordinatorHost(coordinator, host);
        }
        catch
        {
            await coordinator.DisposeAsync().ConfigureAwait(false);
            throw;
        }
    }

    /// <summary>Stops the coordinator, failing the job if it has not ended. Spends at most 2 s notifying workers and servers.</summary>
    public async ValueTask DisposeAsync()
    {
        await coordinator.DisposeAsync().ConfigureAwait(false);
        await host.DisposeAsync().ConfigureAwait(false);
    }
}
