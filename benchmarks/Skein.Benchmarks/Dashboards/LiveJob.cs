using System.Diagnostics;
using System.Net;
using System.Text.Json;
using Microsoft.Playwright;
using Skein.Hosting.Observability.Dashboard;

namespace Skein.Benchmarks.Dashboards;

/// <summary>How long a step of a job that runs takes to be on the dashboard's page.</summary>
internal static class LiveJob
{
    // Keeps the times at which the page shows another step.
    private const string Watch =
        """
        () => {
          globalThis.shown = [];
          new MutationObserver(() => {
            const step = Number(document.querySelector('.facts dd').firstChild.data.replaceAll(',', ''));
            if (step !== shown.at(-1)?.[1]) shown.push([Date.now(), step]);
          }).observe(document.querySelector('.facts'), { childList: true });
        }
        """;

    private static readonly TimeSpan Watched = TimeSpan.FromSeconds(20);
    private static readonly TimeSpan Look = TimeSpan.FromMilliseconds(5);

    /// <summary>Trains with four ranks.</summary>
    /// <returns>For each step the milliseconds from its line being written to the page showing it, or a later one.</returns>
    public static async Task<double[]> DelaysAsync(IBrowser browser, string skein, CancellationToken cancellationToken)
    {
        string directory = Directory.CreateTempSubdirectory("skein-live-").FullName;
        using Process job = ChildProcess.Start(
            skein, ["train", "digits", "--strategy", "ddp", "--workers", "4", "--epochs", "100000", "--run-dir", directory, "--json"],
            redirect: true);
        try
        {
            string metrics = Path.Combine(directory, "metrics.jsonl");
            while (!File.Exists(metrics) && !job.HasExited) await Task.Delay(Look, cancellationToken);
            await using Dashboard dashboard =
                await Dashboard.StartAsync([directory], new IPEndPoint(IPAddress.Loopback, 0), cancellationToken);
            IPage page = await browser.NewPageAsync();
            await page.GotoAsync(dashboard.Address.ToString());
            await page.Locator("[data-name=loss] .legend .value").WaitForAsync();
            await page.EvaluateAsync(Watch);
            IReadOnlyList<(long Time, long Step)> written = await ReadAsync(metrics, cancellationToken);
            double[][] shown = await page.EvaluateAsync<double[][]>("shown");
            return
            [
                .. written.Select(line => (line.Time, Shown: Array.Find(shown, look => look[1] >= line.Step)))
                    .Where(static line => line.Shown is not null).Select(static line => line.Shown![0] - line.Time),
            ];
        }
        finally
        {
            job.Kill(entireProcessTree: true);
            await job.WaitForExitAsync(cancellationToken);
            Directory.Delete(directory, recursive: true);
        }
    }

    private static async Task<IReadOnlyList<(long Time, long Step)>> ReadAsync(string metrics, CancellationToken cancellationToken)
    {
        var written = new List<(long, long)>();
        using var lines = new StreamReader(new FileStream(metrics, FileMode.Open, FileAccess.Read, FileShare.ReadWrite));
        lines.BaseStream.Seek(0, SeekOrigin.End);
        string text = "";
        for (var clock = Stopwatch.StartNew(); clock.Elapsed < Watched; await Task.Delay(Look, cancellationToken))
        {
            text += await lines.ReadToEndAsync(cancellationToken);
            long now = DateTimeOffset.UtcNow.ToUnixTimeMilliseconds();
            // The last may be half a line.
            int whole = text.LastIndexOf('\n') + 1;
            foreach (string line in text[..whole].Split('\n', StringSplitOptions.RemoveEmptyEntries))
            {
                written.Add((now, JsonElement.Parse(line).GetProperty("step").GetInt64()));
            }

            text = text[whole..];
        }

        return written;
    }
}
