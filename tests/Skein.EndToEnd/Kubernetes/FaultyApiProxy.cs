using System.Net;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Hosting;
using Microsoft.AspNetCore.Http;
using Microsoft.Extensions.Logging;

namespace Skein.EndToEnd;

/// <summary>
/// A proxy of the API server on which no watch works. Job watches end at once with neither an event nor an error, as when the watch cache
/// and etcd do not match. Pod watches stay open and deliver nothing. Log streams end after the lines so far.
/// </summary>
internal sealed class FaultyApiProxy : IAsyncDisposable
{
    private readonly ControlPlane plane;
    private readonly WebApplication server;
    private int jobWatches;
    private volatile bool isDown;

    private FaultyApiProxy(ControlPlane plane)
    {
        this.plane = plane;
        WebApplicationBuilder builder = WebApplication.CreateSlimBuilder();
        builder.Logging.ClearProviders();
        builder.WebHost.UseKestrel(static options => options.Listen(IPAddress.Loopback, 0));
        server = builder.Build();
        server.Run(ServeAsync);
    }

    public string Address => server.Urls.Single();

    public int JobWatches => Volatile.Read(ref jobWatches);

    /// <summary>Whether every request gets the status 503.</summary>
    public bool IsDown
    {
        get => isDown;
        set => isDown = value;
    }

    public static async Task<FaultyApiProxy> StartAsync(ControlPlane plane)
    {
        var proxy = new FaultyApiProxy(plane);
        await proxy.server.StartAsync();
        return proxy;
    }

    public ValueTask DisposeAsync() => server.DisposeAsync();

    private async Task ServeAsync(HttpContext context)
    {
        HttpRequest request = context.Request;
        if (isDown)
        {
            context.Response.StatusCode = StatusCodes.Status503ServiceUnavailable;
        }
        else if (request.Query["watch"] != "true")
        {
            await ForwardAsync(request, context.Response);
        }
        else if (request.Path.Value!.EndsWith("/jobs", StringComparison.Ordinal))
        {
            Interlocked.Increment(ref jobWatches);
        }
        else
        {
            await context.Response.Body.FlushAsync();
            await Task.Delay(Timeout.Infinite, context.RequestAborted).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        }
    }

    private async Task ForwardAsync(HttpRequest request, HttpResponse response)
    {
        string query = request.QueryString.Value?.Replace("follow=true", "follow=false", StringComparison.Ordinal) ?? "";
        using var forwarded = new HttpRequestMessage(new HttpMethod(request.Method), $"{plane.Address}{request.Path}{query}");
        forwarded.Headers.Authorization = new("Bearer", plane.AdminToken);
        using var body = new StreamReader(request.Body);
        if (await body.ReadToEndAsync() is { Length: > 0 } json) forwarded.Content = new StringContent(json, null, "application/json");
        using HttpResponseMessage answer = await plane.Client.HttpClient.SendAsync(forwarded);
        response.StatusCode = (int)answer.StatusCode;
        await answer.Content.CopyToAsync(response.Body);
    }
}
