using System.Diagnostics;
using System.Security.Cryptography;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Hosting;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Logging;
using Skein.Edge;

namespace Skein.Benchmarks.Serving;

/// <summary>Replaces a model's file again and again, while clients call a web application in this process over loopback.</summary>
internal static class ReloadLoad
{
    private const int Clients = 4;

    private static readonly TimeSpan Interval = TimeSpan.FromMilliseconds(20), Limit = TimeSpan.FromSeconds(90);

    /// <summary>Returns whether every response was the prediction of one of the versions.</summary>
    public static async Task<bool> RunAsync(string path, string[] versions, Order order, int reloads, CancellationToken cancellationToken)
    {
        byte[][] contents = Array.ConvertAll(versions, File.ReadAllBytes);
        float[] expected = Array.ConvertAll(versions, version =>
        {
            using var bare = new BareSession(version);
            return bare.Predict(order);
        });
        await File.WriteAllBytesAsync(path, contents[0], cancellationToken);
        WebApplicationBuilder builder = WebApplication.CreateSlimBuilder();
        builder.WebHost.UseUrls("http://127.0.0.1:0");
        builder.Logging.ClearProviders();
        builder.Services.AddSkeinModel<Order>(path, new() { CheckInterval = Interval });
        await using WebApplication app = builder.Build();
        app.MapPost("/", static (Order order, ServedModel<Order> model) => model.Predict(order));
        await app.StartAsync(cancellationToken);

        using var stop = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        stop.CancelAfter(Limit);
        using var http = new HttpClient(new SocketsHttpHandler { UseProxy = false }) { Timeout = TimeSpan.FromSeconds(10) };
        (long requests, long failures, long start) = (0, 0, Stopwatch.GetTimestamp());
        Task[] clients = [.. Enumerable.Range(0, Clients).Select(_ => Task.Run(CallAsync, CancellationToken.None))];
        try
        {
            var model = app.Services.GetRequiredService<ServedModel<Order>>();
            for (int reload = 1; reload <= reloads; reload++)
            {
                byte[] content = contents[reload % 2];
                await ReplaceAsync(path, content, way: reload % 3, stop.Token);
                string hash = Convert.ToHexStringLower(SHA256.HashData(content));
                while (model.Sha256 != hash) await Task.Delay(Interval / 4, stop.Token);
            }
        }
        finally
        {
            await stop.CancelAsync();
            await Task.WhenAll(clients);
        }

        Console.WriteLine(
            $"\n{reloads} reloads in {Stopwatch.GetElapsedTime(start).TotalSeconds:F1} s with {Clients} clients: "
            + $"{failures} of {requests} requests failed or had a wrong result");
        return failures == 0;

        async Task CallAsync()
        {
            for (string url = app.Urls.Single(); !stop.IsCancellationRequested; Interlocked.Increment(ref requests))
            {
                using HttpResponseMessage response = await http.PostAsJsonAsync(url, order, CancellationToken.None);
                bool isRight = response.IsSuccessStatusCode
                    && await response.Content.ReadFromJsonAsync<Prediction>(CancellationToken.None) is { Value: { } value }
                    && expected.Contains(value);
                if (!isRight) Interlocked.Increment(ref failures);
            }
        }
    }

    // By renaming, by overwriting, or by deleting and writing. The last two leave the file half-written for a few checks.
    private static async Task ReplaceAsync(string path, byte[] content, int way, CancellationToken cancellationToken)
    {
        if (way == 0)
        {
            await File.WriteAllBytesAsync($"{path}.new", content, cancellationToken);
            File.Move($"{path}.new", path, overwrite: true);
            return;
        }

        if (way == 2) File.Delete(path);
        await using var file = new FileStream(path, FileMode.Create, FileAccess.Write, FileShare.ReadWrite, bufferSize: 0);
        await file.WriteAsync(content.AsMemory(..(content.Length / 2)), cancellationToken);
        await Task.Delay(3 * Interval, cancellationToken);
        await file.WriteAsync(content.AsMemory((content.Length / 2)..), cancellationToken);
    }
}
