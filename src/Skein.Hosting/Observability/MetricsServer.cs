using System.Net.Sockets;
using System.Security.Cryptography;
using System.Text;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Connections;
using Microsoft.AspNetCore.Http;
using Microsoft.Extensions.Hosting;
using Skein.Hosting.Observability.Dashboard;

namespace Skein.Hosting.Observability;

/// <summary>Serves <c>/metrics</c> to Prometheus. With a token, which any address but loopback needs, requests must bear it.</summary>
/// <remarks>It uses Kestrel, because <c>HttpListener</c> fails to start on Linux if a client connects at that moment.</remarks>
internal sealed class MetricsServer : IDisposable
{
    /// <summary>Not the job's secret, which would let the monitoring system join the job.</summary>
    public const string TokenVariable = "SKEIN_METRICS_TOKEN";

    private const int ShortestToken = 16;
    private const int MaxConnections = 64;
    private static readonly TimeSpan StopTimeout = TimeSpan.FromSeconds(1);

    private readonly WebApplication application;
    private readonly byte[]? authorization;

    /// <exception cref="IOException">The port is in use, or the address is not this machine's.</exception>
    /// <exception cref="InvalidOperationException">The token is missing or too short.</exception>
    public MetricsServer(PrometheusExporter metrics, IPEndPoint listen)
    {
        if (FindTokenProblem(listen.Address) is { } problem) throw new InvalidOperationException(problem);
        if (Token.Length > 0) authorization = Encoding.UTF8.GetBytes($"Bearer {Token}");
        application = EmbeddedServer.CreateBuilder(StopTimeout, kestrel =>
        {
            kestrel.Limits.MaxConcurrentConnections = MaxConnections;
            if (listen.Address.Equals(IPAddress.Loopback)) kestrel.ListenLocalhost(listen.Port);
            else kestrel.Listen(listen);
        }).Build();
        application.Use(AdmitAsync);
        application.Map("/metrics", endpoint => endpoint.Run(context => AnswerAsync(context, metrics)));
        try
        {
            application.Start();
        }
        catch (Exception error) when (error is IOException or SocketException)
        {
            ((IDisposable)application).Dispose();
            string message = error.InnerException is AddressInUseException
                ? $"port {listen.Port} for Prometheus metrics is in use: choose another with --metrics-port"
                : $"cannot serve Prometheus metrics at {listen} ({error.Message}): check --metrics-listen and --metrics-port";
            throw new IOException(message, error);
        }
    }

    // A Secret that was made from a file ends with a line break.
    private static string Token => Environment.GetEnvironmentVariable(TokenVariable)?.Trim() ?? "";

    /// <summary>Says why this process's token cannot protect an address; null if it can, or if none is needed.</summary>
    public static string? FindTokenProblem(IPAddress address)
    {
        if (Token.Length >= ShortestToken || (Token.Length == 0 && IPAddress.IsLoopback(address))) return null;
        return $"metrics at {address} need a bearer token of at least {ShortestToken} characters: set {TokenVariable} to the output of "
            + "openssl rand -hex 32, and give Prometheus the same token";
    }

    public void Dispose() => ((IDisposable)application).Dispose();

    private static Task AnswerAsync(HttpContext context, PrometheusExporter metrics)
    {
        if (metrics.Scrape() is not { } text)
        {
            return DashboardGate.RefuseAsync(context, StatusCodes.Status503ServiceUnavailable, "the metrics could not be read in time");
        }

        context.Response.ContentType = PrometheusExporter.ContentType;
        return context.Response.WriteAsync(text, context.RequestAborted);
    }

    private Task AdmitAsync(HttpContext context, RequestDelegate next)
    {
        if (authorization is null)
        {
            // A web page could otherwise read the metrics through a name of its own that resolves to loopback.
            return DashboardGate.IsOwn(context.Request.Host)
                ? next(context)
                : DashboardGate.RefuseAsync(context, StatusCodes.Status403Forbidden, "the Host header does not name this machine");
        }

        byte[] given = Encoding.UTF8.GetBytes(context.Request.Headers.Authorization.ToString());
        if (CryptographicOperations.FixedTimeEquals(given, authorization)) return next(context);
        context.Response.Headers.WWWAuthenticate = "Bearer";
        return DashboardGate.RefuseAsync(context, StatusCodes.Status401Unauthorized, $"send the job's {TokenVariable} as a bearer token");
    }
}
