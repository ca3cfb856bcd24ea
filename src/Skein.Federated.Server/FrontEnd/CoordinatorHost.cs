using System.Net;
using System.Net.Sockets;
using System.Security.Cryptography.X509Certificates;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Connections;
using Microsoft.AspNetCore.Hosting;
using Microsoft.AspNetCore.Hosting.Server;
using Microsoft.AspNetCore.Hosting.Server.Features;
using Microsoft.AspNetCore.Server.Kestrel.Core;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;
using Orleans.Configuration;
using Orleans.Connections.Security;
using Orleans.Serialization;
using Skein.Federated.Server.Grains;
using Skein.Federated.Server.Storage;
using Skein.Hosting;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>A silo and what devices speak to, in this process. Reads no configuration and handles no signals.</summary>
internal sealed class CoordinatorHost : IAsyncDisposable
{
    private static readonly TimeSpan StopTimeout = TimeSpan.FromSeconds(5);

    private readonly WebApplication application;

    private CoordinatorHost(WebApplication application, IPEndPoint endpoint) => (this.application, Endpoint) = (application, endpoint);

    public IPEndPoint Endpoint { get; }

    public IGrainFactory Grains => application.Services.GetRequiredService<IGrainFactory>();

    public TrainingWatch Watch => application.Services.GetRequiredService<TrainingWatch>();

    public FederationService Service => application.Services.GetRequiredService<FederationService>();

    public static async Task<CoordinatorHost> StartAsync(
        X509Certificate2 certificate, CoordinatorStore store, GlobalModel model, FederatedServerOptions options,
        CancellationToken cancellationToken)
    {
        WebApplicationBuilder builder = WebApplication.CreateEmptyBuilder(new WebApplicationOptions());
        // What is worth a line says so itself.
        builder.Logging.SetMinimumLevel(LogLevel.Critical).AddProvider(new EmbeddedServer.GivenLogger(options.Logger));
        builder.WebHost.UseKestrelCore().UseKestrelHttpsConfiguration();
        builder.Services.Configure<KestrelServerOptions>(kestrel =>
        {
            kestrel.AddServerHeader = false;
            // A line may be silent for half a minute and come back.
            kestrel.Limits.MinResponseDataRate = null;
            kestrel.Limits.Http2.KeepAlivePingDelay = kestrel.Limits.Http2.KeepAlivePingTimeout = TimeSpan.FromMinutes(1);
            kestrel.Listen(options.Listen, endpoint =>
            {
                endpoint.Protocols = HttpProtocols.Http2;
                // So may one that has only just been opened, and thousands of them wait for each other.
                endpoint.UseHttps(certificate, static tls => tls.HandshakeTimeout = TimeSpan.FromMinutes(1));
            });
        });
        builder.Services.Configure<HostOptions>(host => host.ShutdownTimeout = StopTimeout);
        builder.Services.AddSingleton<IHostLifetime, EmbeddedServer.NoSignals>().AddSingleton<IMemoryPoolFactory<byte>, LargeBlocks>();
        builder.Services.AddRouting();
        builder.Services.AddGrpc(static grpc => grpc.MaxReceiveMessageSize = 1 << 20);
        var origin = TrainingOrigin.Of(model, options);
        builder.Services.AddSingleton(store).AddSingleton(model).AddSingleton(options).AddSingleton(origin).AddSingleton<TrainingMemory>()
            .AddSingleton<Aggregation>().AddSingleton<RoundPlanning>().AddSingleton<TrainingWatch>()
            .AddSingleton<BranchSum>().AddSingleton<Reception>().AddSingleton<FederationService>()
            .AddSingleton(new Uploads(Path.Combine(store.Folder, "uploads"))).AddSingleton(new OperatorPages(store, options));
        builder.UseOrleans(silo =>
        {
            store.Configure(silo);
            // Of a million devices few are there at once, and these ask every 20 seconds.
            silo.Configure<GrainCollectionOptions>(static idle =>
                (idle.CollectionQuantum, idle.CollectionAge) = (TimeSpan.FromSeconds(5), TimeSpan.FromSeconds(30)));
            silo.UseTls(certificate, tls => RequireSame(tls, certificate));
            silo.Services.AddSerializer(static serializer => serializer.AddJsonSerializer(IsOurs, CoordinatorStore.Json));
        });

        WebApplication application = builder.Build();
        application.MapGrpcService<FederationService>();
        application.Services.GetRequiredService<OperatorPages>().Map(application);
        try
        {
            await application.StartAsync(cancellationToken).ConfigureAwait(false);
            ITrainingGrain training = application.Services.GetRequiredService<IGrainFactory>().GetGrain<ITrainingGrain>(0);
            string? problem = await training.BeginAsync(origin).ConfigureAwait(false);
            if (problem is not null) throw new FederatedException(problem);
            await application.Services.GetRequiredService<TrainingWatch>().StartAsync().ConfigureAwait(false);
            // So that it is in this process.
            Guid branch = application.Services.GetRequiredService<BranchSum>().Name;
            await application.Services.GetRequiredService<IGrainFactory>().GetGrain<IBranchGrain>(branch).BeginAsync()
                .ConfigureAwait(false);
            string address = application.Services.GetRequiredService<IServer>().Features.Get<IServerAddressesFeature>()!.Addresses.First();
            var endpoint = new IPEndPoint(options.Listen.Address, new Uri(address).Port);
            application.Services.GetRequiredService<OperatorPages>().Announce(endpoint);
            return new CoordinatorHost(application, endpoint);
        }
        catch (Exception error)
        {
            await application.DisposeAsync().ConfigureAwait(false);
            if (error is not SocketException && error.InnerException is not AddressInUseException) throw;
            throw new FederatedException(
                $"nobody can be heard at {options.Listen} ({error.GetBaseException().Message}): choose an address of this host, and a port "
                + "that is free", error);
        }
    }

    /// <summary>Ends the calls that go on, and hands the grains over.</summary>
    public async ValueTask DisposeAsync()
    {
        await Watch.DisposeAsync().ConfigureAwait(false);
        await application.StopAsync().ConfigureAwait(false);
        await application.DisposeAsync().ConfigureAwait(false);
    }

    // Silos know each other by the coordinator's key, which is nowhere but in its state: no other process gets a word in.
    private static void RequireSame(TlsOptions tls, X509Certificate2 certificate)
    {
        tls.RemoteCertificateMode = tls.ClientCertificateMode = RemoteCertificateMode.RequireCertificate;
        tls.RemoteCertificateValidation = (presented, _, _) => presented.RawData.AsSpan().SequenceEqual(certificate.RawData);
        tls.OnAuthenticateAsClient = (_, authentication) => authentication.TargetHost = "localhost";
    }

    private static bool IsOurs(Type type) => type.Namespace?.StartsWith("Skein.", StringComparison.Ordinal) == true;
}
