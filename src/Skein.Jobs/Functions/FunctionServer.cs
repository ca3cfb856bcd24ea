using System.Net;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Connections;
using Microsoft.AspNetCore.Hosting;
using Microsoft.AspNetCore.Http;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Skein.Collectives.Rendezvous;
using Skein.Jobs.Strategies.Functions;

namespace Skein.Jobs.Functions;

/// <summary>Serves the invocations of <see cref="JobSpec.Functions"/> over HTTP, for Cloud Run, Knative and Azure Functions.</summary>
/// <remarks>
/// <c>RunAsync</c> hosts a worker in your own program, as <c>LambdaRuntime.RunAsync</c> does on AWS Lambda. The port is
/// <c>FUNCTIONS_CUSTOMHANDLER_PORT</c>, <c>PORT</c> or 8080. A request needs the secret as a bearer token, and cannot make the function
/// load code. The driver provides no platform authentication. After SIGTERM, the function saves, and another invocation continues the
/// round. Cloud Run's disk is in memory, so add the temporary files to its memory limit.
/// </remarks>
internal static class FunctionServer
{
    // Platforms kill a container about ten seconds after SIGTERM, and the driver repeats whatever is cut off.
    private static readonly TimeSpan StopTimeout = TimeSpan.FromSeconds(8);

    /// <summary>Answers POST requests to any path, one at a time, until SIGINT, SIGTERM or cancellation.</summary>
    /// <param name="listen">The address; port 0 picks a free port.</param>
    /// <param name="secret">The secret that every request must carry as a bearer token.</param>
    /// <param name="listening">Receives the server's URL once it accepts connections.</param>
    /// <param name="cancellationToken">Stops the server.</param>
    /// <exception cref="IOException">The port is in use.</exception>
    public static async Task RunAsync(IPEndPoint listen, JobSecret secret, Action<Uri> listening, CancellationToken cancellationToken)
    {
        WebApplicationBuilder builder = WebApplication.CreateEmptyBuilder(new WebApplicationOptions());
        builder.WebHost.UseKestrelCore().ConfigureKestrel(kestrel =>
        {
            kestrel.AddServerHeader = false;
            kestrel.Limits.MaxRequestBodySize = Invocation.SizeLimit;
            kestrel.Listen(listen);
        });
        builder.Services.Configure<HostOptions>(static host => host.ShutdownTimeout = StopTimeout);
        using var worker = new FunctionWorker();
        await using WebApplication application = builder.Build();
        application.Lifetime.ApplicationStopping.Register(worker.Stop);
        application.Run(async context =>
        {
            InvocationResult result = await AnswerAsync(context, secret, worker);
            (context.Response.StatusCode, context.Response.ContentType) = (result.Status, "application/json");
            await context.Response.Body.WriteAsync(result.ToJson(), context.RequestAborted);
        });
        try
        {
            await application.StartAsync(cancellationToken);
        }
        catch (IOException error) when (error.InnerException is AddressInUseException)
        {
            throw new IOException($"port {listen.Port} is in use by another program: set PORT to another port", error);
        }

        listening(new Uri(application.Urls.First()));
        await application.WaitForShutdownAsync(cancellationToken);
    }

    private static async Task<InvocationResult> AnswerAsync(HttpContext context, JobSecret secret, FunctionWorker worker)
    {
        if (!secret.IsIn(name => context.Request.Headers[name])) return InvocationResult.Unauthorized;
        if (!HttpMethods.IsPost(context.Request.Method)) return new() { Status = 405, Error = "an invocation is a POST request" };
        using var body = new MemoryStream();
        try
        {
            await context.Request.Body.CopyToAsync(body, context.RequestAborted);
        }
        catch (BadHttpRequestException error)
        {
            return new() { Status = error.StatusCode, Error = error.Message };
        }

        return await worker.RunAsync(body.ToArray(), null, context.RequestAborted);
    }
}
