using System.CommandLine;
using System.Diagnostics;
using System.Globalization;
using System.Net;
using Microsoft.Playwright;
using Skein.Hosting.Observability.Dashboard;

namespace Skein.Benchmarks.Dashboards;

/// <summary>
/// Measures how long somebody with Chromium waits for the dashboard of a large run: for the first curves, for a part in more detail, and
/// for what has just been written.
/// </summary>
internal static class DashboardBenchmark
{
    private const int Zooms = 30;
    private const int Updates = 10;
    private const string Chromium = "/usr/bin/chromium";

    // Goes to another part of the run, and waits until its curve is drawn.
    private const string Zoom =
        """
        async ([from, to]) => {
          const start = performance.now();
          performance.clearResourceTimings();
          await new Promise(done => {
            new MutationObserver((_, observer) => { observer.disconnect(); done(); })
              .observe(document.querySelector('[data-name=loss] .legend'), { childList: true });
            location.hash = `run=run&from=${from}&to=${to}`;
          });
          return [performance.now() - start, performance.getEntriesByType('resource').reduce((sum, file) => sum + file.encodedBodySize, 0)];
        }
        """;

    // Until the browser has shown the first curve.
    private const string FirstCurve =
        """
        globalThis.firstCurve = new Promise(done => new MutationObserver((_, observer) => {
          if (!document.querySelector('[data-name=loss] .legend .value')) return;
          observer.disconnect();
          requestAnimationFrame(() => setTimeout(() => done(performance.now() / 1000)));
        }).observe(document, { childList: true, subtree: true }));
        """;

    private const string Reading = ".hint:has-text('Reading')";

    private static readonly Option<int> Ranks = new("--ranks") { DefaultValueFactory = static _ => 64 };
    private static readonly Option<int> Steps = new("--steps") { DefaultValueFactory = static _ => 100_000 };
    private static readonly Option<int> Names = new("--names") { DefaultValueFactory = static _ => 200 };

    public static Command Command()
    {
        var command = new Command("dashboard", "The dashboard of a large run in Chromium") { Ranks, Steps, Names, TrainRun.Skein };
        command.SetAction((parsed, cancellationToken) =>
            RunAsync(
                parsed.GetValue(Ranks), parsed.GetValue(Steps), parsed.GetValue(Names), parsed.GetValue(TrainRun.Skein)!,
                cancellationToken));
        return command;
    }

    private static async Task RunAsync(int ranks, int steps, int names, string skein, CancellationToken cancellationToken)
    {
        using var run = new LargeRun(ranks, steps, names);
        await using Dashboard dashboard =
            await Dashboard.StartAsync([run.Directory], new IPEndPoint(IPAddress.Loopback, 0), cancellationToken);
        using IPlaywright playwright = await Playwright.CreateAsync();
        await using IBrowser browser = await playwright.Chromium.LaunchAsync(new BrowserTypeLaunchOptions { ExecutablePath = Chromium });
        IPage page = await browser.NewPageAsync(
            new BrowserNewPageOptions { ViewportSize = new ViewportSize { Width = 1920, Height = 1080 } });
        page.SetDefaultTimeout(300_000);
        await page.AddInitScriptAsync(FirstCurve);

        // Chromium's own beginning is not the dashboard's.
        var clock = Stopwatch.StartNew();
        await page.GotoAsync(dashboard.Address.ToString());
        double first = await page.EvaluateAsync<double>("() => firstCurve");
        await page.Locator(Reading).WaitForAsync(new LocatorWaitForOptions { State = WaitForSelectorState.Detached });
        double read = clock.Elapsed.TotalSeconds;

        var random = new Random(1);
        var zooms = new List<double>();
        double bytes = 0;
        for (int i = 0; i < Zooms; i++)
        {
            int length = (int)(steps * Math.Pow(10, -3 * random.NextDouble())), from = random.Next(steps - length + 1);
            double[] zoom = await page.EvaluateAsync<double[]>(Zoom, new[] { from, from + length });
            zooms.Add(zoom[0]);
            bytes = Math.Max(bytes, zoom[1]);
        }

        var updates = new List<double>();
        for (int i = 1; i <= Updates; i++)
        {
            clock.Restart();
            run.Add(steps + i);
            string text = (steps + i).ToString("N0", CultureInfo.InvariantCulture);
            await page.Locator(".facts dd").Filter(new LocatorFilterOptions { HasText = text }).WaitForAsync();
            updates.Add(clock.Elapsed.TotalMilliseconds);
        }

        clock.Restart();
        await page.Keyboard.PressAsync("3");
        await page.Locator(".shares .bar").First.WaitForAsync();
        await page.Locator(Reading).WaitForAsync(new LocatorWaitForOptions { State = WaitForSelectorState.Detached });
        double all = clock.Elapsed.TotalSeconds;

        double[] delays = await LiveJob.DelaysAsync(browser, skein, cancellationToken);

        Array.Sort(delays);
        zooms.Sort();
        updates.Sort();
        Console.WriteLine(
            "| ranks | steps | names | GB | first curves, s | all steps, s | all ranks, s | a part, ms: median, 95 % | most kB | "
            + "an update, ms: median, most | of a live job: median, 95 %, most | memory, MB |");
        Console.WriteLine("| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |");
        Console.WriteLine(string.Create(
            CultureInfo.InvariantCulture,
            $"| {ranks} | {steps:N0} | {names:N0} | {run.Bytes / 1e9:0.0} | {first:0.00} | {read:0.0} | {all:0.0} | "
            + $"{zooms[Zooms / 2]:0}, {zooms[Zooms * 95 / 100]:0} | {bytes / 1e3:0} | {updates[Updates / 2]:0}, {updates[^1]:0} | "
            + $"{delays[delays.Length / 2]:0}, {delays[delays.Length * 95 / 100]:0}, {delays[^1]:0} | "
            + $"{Environment.WorkingSet / 1e6:0} |"));
    }
}
