using System.Text.Json;
using System.Text.RegularExpressions;
using Microsoft.Playwright;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>An open dashboard, the report, <c>top</c> and <c>diagnose</c> all show how <c>status.json</c> says that a job ended.</summary>
[Trait("Part", "faults")]
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class RunStateTests : IDisposable
{
    private const string Train = "train digits", Federate = "federated simulate digits --clients 2", Tune = "tune digits --trials 2";
    private const string Endless = "--epochs 1000000";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-states-").FullName;

    private string Run => Path.Combine(folder, "job");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData($"{Train} {Endless}", "stopped")]
    [InlineData($"{Train} {Endless} --workers 2", "stopped", Traits = ["Duration", "Long"])]
    [InlineData($"{Federate} --rounds 100000", "stopped", Traits = ["Duration", "Long"])]
    [InlineData($"{Tune} {Endless} --space learning-rate=log(0.01,0.02)", "stopped", Traits = ["Duration", "Long"])]
    [InlineData($"{Train} --learning-rate 1e9", "failed", Traits = ["Duration", "Long"])]
    [InlineData($"{Train} --learning-rate 1e9 --workers 2", "failed", Traits = ["Duration", "Long"])]
    [InlineData($"{Federate} --learning-rate 1e9", "failed", Traits = ["Duration", "Long"])]
    [InlineData($"{Tune} --space learning-rate=log(1e8,1e9)", "failed", Traits = ["Duration", "Long"])]
    public async Task Every_display_has_the_state_and_message_of_the_status(string command, string state)
    {
        string? chromium = Python.OnPath("chromium").FirstOrDefault();
        Assert.SkipWhen(chromium is null, "Chromium is not installed (Debian: apt-get install chromium)");
        Assertions.SetDefaultExpectTimeout((float)SkeinProcess.Prompt.TotalMilliseconds);
        using IPlaywright playwright = await Playwright.CreateAsync();
        await using IBrowser browser = await playwright.Chromium.LaunchAsync(new BrowserTypeLaunchOptions { ExecutablePath = chromium });
        await using var dashboard = SkeinProcess.Start("dashboard", folder, "--port", "0");
        await dashboard.WaitForLinesAsync(1, IsAddress);
        IPage page = await browser.NewPageAsync();
        await page.GotoAsync(Array.Find(dashboard.Output, IsAddress)!);

        await using var job = SkeinProcess.Start([.. command.Split(' '), "--run-dir", Run]);
        await page.Locator("button.run:has(strong:text-is('job'))").ClickAsync(new LocatorClickOptions { Timeout = 120_000 });
        if (state == "stopped")
        {
            await Assertions.Expect(page.Locator("h1 .phase")).ToHaveTextAsync("running");
            await Poll.UntilAsync(HasTakenStep);
            job.Signal(SkeinProcess.Interrupt);
        }

        Assert.Equal(state == "stopped" ? 130 : 1, await job.ExitAsync());
        JsonElement status = JsonElement.Parse(await File.ReadAllTextAsync(Path.Combine(Run, "status.json")));
        string message = status.GetProperty("message").GetString()!;
        await AssertShowsAsync(page, state, message);

        string report = Path.Combine(folder, "report.html");
        Assert.Equal(0, (await SkeinProcess.RunAsync("report", Run, "--output", report)).ExitCode);
        await page.GotoAsync(new Uri(report).ToString());
        await AssertShowsAsync(page, state, message);
        MessageAssert.Names($"{state} {message}", await ReadOutputAsync("top"));
        MessageAssert.Names($"{state}: {message}", await ReadOutputAsync("diagnose"));
    }

    private static bool IsAddress(string line) => line.StartsWith("http://127.0.0.1:", StringComparison.Ordinal);

    private static async Task AssertShowsAsync(IPage page, string state, string message)
    {
        await Assertions.Expect(page.Locator("h1 .phase")).ToHaveTextAsync(state);
        await Assertions.Expect(page.Locator(".ending")).ToHaveTextAsync(message);
        await Assertions.Expect(page.Locator(".ending")).ToBeVisibleAsync();
    }

    private bool HasTakenStep() =>
        Directory.EnumerateFiles(Run, "metrics.jsonl", SearchOption.AllDirectories).Any(static path => new FileInfo(path).Length > 0);

    /// <summary>Returns what a command prints about the run, without its line breaks.</summary>
    private async Task<string> ReadOutputAsync(string command)
    {
        (_, string[] output, string[] errors) = await SkeinProcess.RunAsync(command, Run);
        return Regex.Replace(string.Join(' ', [.. errors, .. output]), @"\s+", " ");
    }
}
