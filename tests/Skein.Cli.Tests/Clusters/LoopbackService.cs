using System.Collections.Concurrent;
using System.Net;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Hosting;
using Microsoft.AspNetCore.Http;

namespace Skein.Cli.Tests.Clusters;

/// <summary>An HTTP server on loopback that records its requests.</summary>
internal sealed class LoopbackService : IAsyncDisposable
{
    private readonly WebApplication server;

    private LoopbackService(Func<HttpRequest, (int Status, string Body)> answer)
    {
        WebApplicationBuilder builder = WebApplication.CreateEmptyBuilder(new());
        builder.WebHost.UseKestrelCore().ConfigureKestrel(static kestrel => kestrel.Listen(IPAddress.Loopback, 0));
        server = builder.Build();
        server.Run(context =>
        {
            Requests.Enqueue((context.Request.Method, context.Request.Headers.ToDictionary(static h => h.Key, static h => $"{h.Value}")));
            (context.Response.StatusCode, string body) = answer(context.Request);
            return context.Response.WriteAsync(body);
        });
    }

    public string Url => server.Urls.Single();

    public ConcurrentQueue<(string Method, Dictionary<string, string> Headers)> Requests { get; } = [];

    public static async Task<LoopbackService> StartAsync(Func<HttpRequest, (int Status, string Body)> answer)
    {
        var service = new LoopbackService(answer);
        await service.server.StartAsync();
        return service;
    }

    public ValueTask DisposeAsync() => server.DisposeAsync();
}
