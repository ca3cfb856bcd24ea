using System.Net.Http.Headers;
using System.Security.Cryptography;
using System.Text.Json;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Connections;
using Microsoft.AspNetCore.Http;
using Skein.Hosting.Observability.Traces;

namespace Skein.Hosting.Observability.Dashboard;

/// <summary>
/// A web dashboard for live and finished runs. It only reads run directories and makes no external requests. Access requires the token in
/// <see cref="Address"/>.
/// </summary>
internal sealed class Dashboard : IAsyncDisposable
{
    private const int TokenBytes = 16;
    private static readonly TimeSpan LookInterval = TimeSpan.FromMilliseconds(250);
    private static readonly TimeSpan StopTimeout = TimeSpan.FromSeconds(2);

    private readonly WebApplication application;
    private readonly RunLibrary library;

    private Dashboard(WebApplication application, RunLibrary library, Uri address)
    {
        (this.application, this.library) = (application, library);
        Address = address;
    }

    /// <summary>The URL to open in a browser. It includes an access token that is generated for each dashboard.</summary>
    public Uri Address { get; }

    /// <summary>The number of runs currently shown.</summary>
    public int Runs => library.Runs.Count;

    /// <summary>Starts the dashboard's web server.</summary>
    /// <param name="folders">Run directories, or directories that contain or will contain runs.</param>
    /// <param name="listen">The address to listen on; port 0 picks a free port. Traffic is not encrypted.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    /// <exception cref="IOException">The address is in use, or cannot be listened at.</exception>
    public static async Task<Dashboard> StartAsync(
        IReadOnlyList<string> folders, IPEndPoint listen, CancellationToken cancellationToken = default)
    {
        string token = RandomNumberGenerator.GetHexString(2 * TokenBytes, lowercase: true);
        WebApplication application = EmbeddedServer.CreateBuilder(StopTimeout, kestrel => kestrel.Listen(listen)).Build();
        var library = new RunLibrary(folders);
        var answers = new DashboardAnswers(library);
        CancellationToken ending = application.Lifetime.ApplicationStopping;
        application.Use(new DashboardGate(token).PassAsync);
        application.Run(context => context.Request.Path.Value!.Split('/') switch
        {
            ["", "api", "changes"] => TellChangesAsync(context, library, ending),
            ["", "api", "trace"] => SendTraceAsync(context, library),
            ["", "api", var question] => AnswerAsync(context, answers, question),
            ["", ""] => SendAsync(context, (PageOf(answers), "text/html; charset=utf-8")),
            ["", var name] => SendAsync(context, DashboardPage.Find(name)),
            _ => SendAsync(context, null),
        });
        try
        {
            await application.StartAsync(cancellationToken).ConfigureAwait(false);
        }
        catch (Exception error)
        {
            await application.DisposeAsync().ConfigureAwait(false);
            throw error is IOException { InnerException: AddressInUseException }
                ? new IOException($"port {listen.Port} is in use by another program: choose another port, or 0 to pick a free one", error)
                : error;
        }

        var dashboard = new Dashboard(application, library, new Uri($"{application.Urls.First().TrimEnd('/')}/?token={token}"));
        _ = Task.Run(() => dashboard.RehearseAsync(token, ending), CancellationToken.None);
        return dashboard;
    }

    /// <summary>Stops the web server.</summary>
    public async ValueTask DisposeAsync()
    {
        await application.StopAsync().ConfigureAwait(false);
        await application.DisposeAsync().ConfigureAwait(false);
    }

    /// <summary>Asks what a page asks first, so that all of it is compiled when somebody opens one.</summary>
    private async Task RehearseAsync(string token, CancellationToken ending)
    {
        using var client = new HttpClient(new SocketsHttpHandler { UseProxy = false }) { BaseAddress = Address };
        client.DefaultRequestHeaders.Authorization = new AuthenticationHeaderValue("Bearer", token);
        string run = Uri.EscapeDataString(library.Runs.FirstOrDefault()?.Name ?? "");
        string[] paths = ["", "app.js", "api/runs", $"api/run?run={run}", $"api/names?run={run}", $"api/curves?run={run}&name=loss"];
        try
        {
            foreach (string path in paths) (await client.GetAsync(new Uri(path, UriKind.Relative), ending).ConfigureAwait(false)).Dispose();
        }
        catch (Exception error) when (error is HttpRequestException or OperationCanceledException)
        {
            // Whoever opens the page will hear of it.
        }
    }

    private static byte[] PageOf(DashboardAnswers answers)
    {
        try
        {
            return DashboardPage.With(JsonSerializer.Serialize(answers.First(), DashboardAnswers.Json));
        }
        catch (Exception error) when (error is IOException or InvalidDataException or UnauthorizedAccessException or KeyNotFoundException)
        {
            // The page will ask, and say what is wrong.
            return DashboardPage.With("{}");
        }
    }

    private static Task SendAsync(HttpContext context, (byte[] Content, string Type)? file)
    {
        if (file is not { } found) return DashboardGate.RefuseAsync(context, StatusCodes.Status404NotFound, "page not found");
        context.Response.ContentType = found.Type;
        return context.Response.Body.WriteAsync(found.Content).AsTask();
    }

    private static async Task AnswerAsync(HttpContext context, DashboardAnswers answers, string question)
    {
        try
        {
            // Whole before it is sent: what cannot be read is an error, and no half answer.
            byte[] content = JsonSerializer.SerializeToUtf8Bytes(answers.Answer(question, context.Request.Query), DashboardAnswers.Json);
            context.Response.ContentType = "application/json";
            await context.Response.Body.WriteAsync(content, context.RequestAborted).ConfigureAwait(false);
        }
        catch (Exception error) when (error is KeyNotFoundException or DirectoryNotFoundException or FileNotFoundException)
        {
            await DashboardGate.RefuseAsync(context, StatusCodes.Status404NotFound, error.Message).ConfigureAwait(false);
        }
        catch (Exception error) when (error is IOException or InvalidDataException or UnauthorizedAccessException)
        {
            await DashboardGate.RefuseAsync(context, StatusCodes.Status500InternalServerError, error.Message).ConfigureAwait(false);
        }
    }

    private static async Task SendTraceAsync(HttpContext context, RunLibrary library)
    {
        string? name = context.Request.Query["run"];
        RunFolder? run = library.Runs.FirstOrDefault(run => run.Name == name);
        string? path = run is null ? null : Path.Combine(run.Directory, ChromeTrace.FileName);
        if (path is null || !File.Exists(path))
        {
            await DashboardGate.RefuseAsync(context, StatusCodes.Status404NotFound, "this run has no trace").ConfigureAwait(false);
            return;
        }

        context.Response.ContentType = "application/json";
        context.Response.Headers.ContentDisposition = $"attachment; filename=\"{ChromeTrace.FileName}\"";
        await context.Response.SendFileAsync(path, context.RequestAborted).ConfigureAwait(false);
    }

    /// <summary>Sends the names of runs that have written something, until the page is closed.</summary>
    private static async Task TellChangesAsync(HttpContext context, RunLibrary library, CancellationToken ending)
    {
        using var end = CancellationTokenSource.CreateLinkedTokenSource(context.RequestAborted, ending);
        context.Response.ContentType = "text/event-stream";
        Dictionary<string, long>? before = null;
        using var timer = new PeriodicTimer(LookInterval);
        try
        {
            do
            {
                Dictionary<string, long> now = library.Runs.ToDictionary(static run => run.Name, static run => run.Stamp);
                // Also those that are gone.
                string[] changed =
                    before is null ? [] : [.. now.Except(before).Concat(before.Except(now)).Select(static run => run.Key).Distinct()];
                bool isNews = before is null || changed.Length > 0;
                before = now;
                if (!isNews) continue;
                await context.Response.WriteAsync($"data: {JsonSerializer.Serialize(changed)}\n\n", end.Token).ConfigureAwait(false);
                await context.Response.Body.FlushAsync(end.Token).ConfigureAwait(false);
            }
            while (await timer.WaitForNextTickAsync(end.Token).ConfigureAwait(false));
        }
        catch (OperationCanceledException)
        {
            // The page was closed, or the dashboard ends.
        }
    }
}
