using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Hosting;
using Microsoft.AspNetCore.Server.Kestrel.Core;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;

namespace Skein.Hosting;

/// <summary>The settings that set a server within a program apart from one that is the program.</summary>
internal static class EmbeddedServer
{
    /// <summary>Starts building a Kestrel server that reads no configuration and handles no signals.</summary>
    public static WebApplicationBuilder CreateBuilder(TimeSpan stopTimeout, Action<KestrelServerOptions> listen)
    {
        WebApplicationBuilder builder = WebApplication.CreateEmptyBuilder(new WebApplicationOptions());
        builder.WebHost.UseKestrelCore();
        builder.Services.Configure<KestrelServerOptions>(static kestrel => kestrel.AddServerHeader = false).Configure(listen);
        builder.Services.Configure<HostOptions>(host => host.ShutdownTimeout = stopTimeout).AddSingleton<IHostLifetime, NoSignals>();
        return builder;
    }

    /// <summary>Leaves signals to the program.</summary>
    private sealed class NoSignals : IHostLifetime
    {
        public Task WaitForStartAsync(CancellationToken cancellationToken) => Task.CompletedTask;

        public Task StopAsync(CancellationToken cancellationToken) => Task.CompletedTask;
    }

    /// <summary>Writes everything to the program's logger.</summary>
    public sealed class GivenLogger(ILogger logger) : ILoggerProvider
    {
        public ILogger CreateLogger(string categoryName) => logger;

        public void Dispose() { }
    }
}
