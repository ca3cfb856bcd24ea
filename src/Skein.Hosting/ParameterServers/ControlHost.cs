using Grpc.Health.V1;
using Grpc.Reflection;
using Grpc.Reflection.V1Alpha;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Connections;
using Microsoft.AspNetCore.Server.Kestrel.Core;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Diagnostics.HealthChecks;
using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Collectives.Connections;
using Skein.ParameterServer.Control;

namespace Skein.Hosting.ParameterServers;

/// <summary>
/// Hosts a job's gRPC service with the standard health and reflection services, using HTTP/2 without TLS on connections authenticated with
/// the job secret. Reads no configuration and handles no signals.
/// </summary>
internal sealed class ControlHost : IAsyncDisposable
{
    /// <summary>The time for which calls may go on after the host was told to stop.</summary>
    private static readonly TimeSpan StopTimeout = TimeSpan.FromSeconds(2);

    private readonly WebApplication application;

    private ControlHost(WebApplication application, IPEndPoint endpoint)
    {
        this.application = application;
        Endpoint = endpoint;
    }

    /// <summary>The listening address, including the actual port if port 0 was requested.</summary>
    public IPEndPoint Endpoint { get; }

    /// <inheritdoc cref="AuthenticatedListener.StartWithin"/>
    internal static async Task<ControlHost> StartWithinAsync(
        PortRange? ports, IPEndPoint listen, JobSecret secret, ControlService service, ILogger? logger, CancellationToken cancellationToken)
    {
        logger ??= NullLogger.Instance;
        WebApplicationBuilder builder = EmbeddedServer.CreateBuilder(
            StopTimeout, kestrel => kestrel.Listen(listen, static endpoint => endpoint.Protocols = HttpProtocols.Http2));
        // Who made a call that fails hears why, and tells it; at the end of a job calls are cut off.
        builder.Logging.SetMinimumLevel(LogLevel.Warning).AddFilter("Grpc", LogLevel.Critical)
            .AddProvider(new EmbeddedServer.GivenLogger(logger));
        builder.Services.AddSingleton<IConnectionListenerFactory>(new ControlTransport(ports, secret, logger));
        builder.Services.AddRouting();
        builder.Services.AddGrpc(grpc =>
        {
            grpc.MaxReceiveMessageSize = ControlService.MaximumMessageLength;
            grpc.MaxSendMessageSize = ControlService.MaximumMessageLength;
        });
        builder.Services.AddGrpcHealthChecks().AddCheck("answers", () => HealthCheckResult.Healthy());

        WebApplication application = builder.Build();
        application.MapGrpcService(service.Definition);
        application.MapGrpcHealthChecksService();
        application.MapGrpcService(ServerReflection.BindService(
            new ReflectionServiceImpl(service.Descriptor, Health.Descriptor, ServerReflection.Descriptor)));
        try
        {
            await application.StartAsync(cancellationToken).ConfigureAwait(false);
        }
        catch
        {
            await application.DisposeAsync().ConfigureAwait(false);
            throw;
        }

        return new ControlHost(application, new IPEndPoint(listen.Address, new Uri(application.Urls.First()).Port));
    }

    /// <summary>Stops listening and aborts calls in progress.</summary>
    public async ValueTask DisposeAsync()
    {
        await application.StopAsync().ConfigureAwait(false);
        await application.DisposeAsync().ConfigureAwait(false);
    }
}
