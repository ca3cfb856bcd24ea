using System.Diagnostics;
using System.Net;
using System.Net.Sockets;
using System.Security.Cryptography.X509Certificates;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Connections;
using Microsoft.AspNetCore.Hosting;
using Microsoft.AspNetCore.Server.Kestrel.Core;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;
using Orleans.Configuration;
using Orleans.Connections.Security;
using Orleans.Serialization;
using Skein.Federated.Devices.Client;
using Skein.Federated.Server.Publishing;
using Skein.Hosting;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>A silo and what devices speak to, in this process. Reads no configuration and handles no signals.</summary>
internal sealed class CoordinatorHost : IAsyncDisposable
{
    private static readonly TimeSpan StopTimeout = TimeSpan.FromSeconds(5);
    private static readonly TimeSpan QuietJoinTime = TimeSpan.FromSeconds(5);

    private readonly WebApplication application;
    private readonly TaskCompletionSource disposed = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private readonly Task running;

    private CoordinatorHost(WebApplication application, IPEndPoint endpoint, IPEndPoint? siloEndpoint)
    {
        (this.application, Endpoint, SiloEndpoint) = (application, endpoint, siloEndpoint);
        running = RunAsync();
    }

    public IPEndPoint Endpoint { get; }

    /// <summary>The endpoint that other silos use; null if the state is not shared.</summary>
    public IPEndPoint? SiloEndpoint { get; }

    /// <summary>Completes if the silo fails, which stops this host.</summary>
    public Task<FederatedException> Failure => application.Services.GetRequiredService<SiloFailure>().Error;

    public IGrainFactory Grains => application.Services.GetRequiredService<IGrainFactory>();

    public TrainingWatch Watch => application.Services.GetRequiredService<TrainingWatch>();

    public FinalDelivery Delivery => application.Services.GetRequiredService<FinalDelivery>();

    public PrivacyAnnouncement Privacy => application.Services.GetRequiredService<PrivacyAnnouncement>();

    public PublishedSource Published => application.Services.GetRequiredService<PublishedSource>();

    // Devices see the chain. The servers know each other by the stored certificate, so that they can renew the chain one at a time.
    public static async Task<CoordinatorHost> StartAsync(
        X509Certificate2 certificate, X509Certificate2Collection chain, CoordinatorStore store, ModelSlot model,
        FederatedServerOptions options, CancellationToken cancellationToken)
    {
        bool isShared = StateUrl.IsUrl(options.State);
        var siloEndpoint = Storage.SiloEndpoint.Choose(options, isShared);
        WebApplicationBuilder builder = EmbeddedServer.CreateBuilder(StopTimeout, kestrel =>
        {
            // A line may be silent for half a minute and come back.
            kestrel.Limits.MinResponseDataRate = null;
            kestrel.Limits.Http2.KeepAlivePingDelay = kestrel.Limits.Http2.KeepAlivePingTimeout = TimeSpan.FromMinutes(1);
            kestrel.Listen(options.Listen, endpoint =>
            {
                endpoint.Protocols = HttpProtocols.Http2;
                // So may one that has only just been opened, and thousands of them wait for each other.
                endpoint.UseHttps(chain[0], tls => (tls.HandshakeTimeout, tls.ServerCertificateChain) = (TimeSpan.FromMinutes(1), chain));
            });
        });
        // What is worth a line says so itself.
        builder.Logging.SetMinimumLevel(LogLevel.Critical).AddProvider(new EmbeddedServer.GivenLogger(options.Logger));
        builder.WebHost.UseKestrelHttpsConfiguration();
        builder.Services.AddSingleton<IMemoryPoolFactory<byte>, LargeBlocks>();
        builder.Services.AddRouting();
        // Vectors travel in small parts, but a message of a secure sum may have an entry for each member, and trees come whole.
        builder.Services.AddGrpc(grpc => grpc.MaxReceiveMessageSize = (options.SecureAggregation || options.GrowsTrees ? 32 : 1) << 20);
        builder.Services.AddSingleton<SiteGroups>().AddSingleton<SharedVectors>().AddSingleton<AnswerReceiver>();
        builder.Services.AddSingleton<Publisher>().AddSingleton<PublishedSource>().AddSingleton<PrivacyAnnouncement>();
        builder.Services.AddSingleton<Preparation>().AddSingleton<DeviceSessions>().AddSingleton<PackageSource>().AddSingleton<RunGuard>()
            .AddSingleton(new FinalDelivery(options.RoundTime, static () => Stopwatch.GetElapsedTime(0)));
        builder.Services.AddSingleton(store).AddSingleton(model).AddSingleton(options).AddSingleton<TrainingMemory>()
            .AddSingleton<Aggregation>().AddSingleton<RoundPlanning>().AddSingleton<TrainingWatch>()
            .AddSingleton<BranchSum>().AddSingleton<UpdateReceiver>().AddSingleton<FederationService>()
            .AddSingleton(new Uploads(Path.Combine(store.Folder, "uploads"))).AddSingleton(new OperatorPages(store, model, options));
        builder.UseOrleans(silo =>
        {
            store.Configure(silo, siloEndpoint);
            var failure = new SiloFailure(options.Logger);
            silo.Services.AddSingleton(failure).AddSingleton<IFatalErrorHandler>(failure);
            // Of a million devices few are there at once, and these ask every 20 seconds.
            silo.Configure<GrainCollectionOptions>(static idle =>
                (idle.CollectionQuantum, idle.CollectionAge) = (TimeSpan.FromSeconds(5), TimeSpan.FromSeconds(30)));
            silo.UseTls(certificate, tls => RequireSame(tls, certificate));
            silo.Services.AddSerializer(static serializer => serializer.AddJsonSerializer(IsOurs, CoordinatorStore.Json));
        });

        WebApplication application = builder.Build();
        application.Use(static (context, next) =>
        {
            context.Response.Headers[ProtocolRevision.Header] = $"{ProtocolRevision.Current}";
            return next(context);
        });
        application.MapGrpcService<FederationService>();
        application.Services.GetRequiredService<OperatorPages>().Map(application);
        try
        {
            await (isShared ? JoinAsync(application, siloEndpoint, options, cancellationToken) : application.StartAsync(cancellationToken))
                .ConfigureAwait(false);
            var endpoint = new IPEndPoint(options.Listen.Address, new Uri(application.Urls.First()).Port);
            return new CoordinatorHost(application, endpoint, isShared ? siloEndpoint.Announced : null);
        }
        catch (Exception error)
        {
            await application.DisposeAsync().ConfigureAwait(false);
            if (error is not SocketException && error.InnerException is not AddressInUseException) throw;
            throw StartChecks.CannotListen(options.Listen, error);
        }
    }

    /// <summary>Starts or resumes the training, once the model exists.</summary>
    /// <exception cref="FederatedException">The state belongs to a run with other settings.</exception>
    public async Task BeginTrainingAsync(TrainingOrigin origin, int run)
    {
        if (await Grains.GetGrain<ITrainingGrain>(run).BeginAsync(origin).ConfigureAwait(false) is { } problem)
        {
            throw new FederatedException(problem);
        }

        // Called from here so that the grain is placed in this process.
        await Grains.GetGrain<IBranchGrain>(application.Services.GetRequiredService<BranchSum>().Name).BeginAsync().ConfigureAwait(false);
        await Watch.StartAsync().ConfigureAwait(false);
    }

    /// <summary>Writes the file through which the operator's commands find this process.</summary>
    public void Announce() => application.Services.GetRequiredService<OperatorPages>().Announce(Endpoint);

    /// <summary>Ends the calls that go on, and hands the grains over.</summary>
    public async ValueTask DisposeAsync()
    {
        disposed.TrySetResult();
        await running.ConfigureAwait(false);
        await application.DisposeAsync().ConfigureAwait(false);
    }

    private static async Task JoinAsync(
        WebApplication application, SiloEndpoint endpoint, FederatedServerOptions options, CancellationToken cancellationToken)
    {
        await endpoint.EvictPredecessorsAsync(application.Services.GetRequiredService<IMembershipTable>(), cancellationToken)
            .ConfigureAwait(false);
        Task starting = application.StartAsync(cancellationToken);
        await starting.WaitAsync(QuietJoinTime, cancellationToken).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        if (!starting.IsCompleted && !cancellationToken.IsCancellationRequested)
        {
            options.Logger.LogWarning(
                "joining as {Endpoint}: waiting until the coordinator's other processes answer or are declared dead", endpoint.Announced);
        }

        await starting.ConfigureAwait(false);
    }

    private async Task RunAsync()
    {
        Task monitor = application.Services.GetRequiredService<CoordinatorStore>().MonitorAsync(Watch.Ending);
        await Task.WhenAny(disposed.Task, Failure).ConfigureAwait(false);
        await Watch.DisposeAsync().ConfigureAwait(false);
        await monitor.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        // A dead silo has nothing to hand over, and may fail to stop cleanly.
        await application.StopAsync()
            .ConfigureAwait(Failure.IsCompleted ? ConfigureAwaitOptions.SuppressThrowing : ConfigureAwaitOptions.None);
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
