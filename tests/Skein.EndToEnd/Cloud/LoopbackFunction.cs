using System.Net;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Hosting;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Skein.Jobs.Strategies.Functions;

namespace Skein.EndToEnd.Cloud;

/// <summary>A platform on loopback that hands each invocation to a test.</summary>
internal sealed class LoopbackFunction(WebApplication application) : IAsyncDisposable
{
    public Uri Url => new(application.Urls.First());

    /// <param name="answer">Gets the request and a token that is cancelled when the driver hangs up. Null drops the connection.</param>
    public static async Task<LoopbackFunction> StartAsync(Func<Invocation, CancellationToken, Task<InvocationResult?>> answer)
    {
        WebApplicationBuilder builder = WebApplication.CreateEmptyBuilder(new WebApplicationOptions());
        builder.WebHost.UseKestrelCore().ConfigureKestrel(static kestrel => kestrel.Listen(IPAddress.Loopback, 0));
        builder.Services.AddSingleton<IHostLifetime, NoSignals>();
        WebApplication application = builder.Build();
        application.Run(async context =>
        {
            using var body = new MemoryStream();
            await context.Request.Body.CopyToAsync(body, context.RequestAborted);
            if (await answer(Invocation.Parse(body.ToArray()), context.RequestAborted) is not { } result)
            {
                context.Abort();
                return;
            }

            context.Response.StatusCode = result.Status;
            await context.Response.Body.WriteAsync(result.ToJson(), context.RequestAborted);
        });
        await application.StartAsync();
        return new(application);
    }

    public ValueTask DisposeAsync() => application.DisposeAsync();

    private sealed class NoSignals : IHostLifetime
    {
        public Task WaitForStartAsync(CancellationToken cancellationToken) => Task.CompletedTask;

        public Task StopAsync(CancellationToken cancellationToken) => Task.CompletedTask;
    }
}
