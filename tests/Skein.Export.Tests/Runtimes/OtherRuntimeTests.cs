using Microsoft.Playwright;
using Skein.TestKit;

namespace Skein.Export.Tests.Runtimes;

/// <summary>The exported files in the onnx checker, in Python's onnxruntime and in a browser.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class OtherRuntimeTests(ExportedModels models) : IClassFixture<ExportedModels>
{
    private static readonly TimeSpan Patience = TimeSpan.FromMinutes(8);
    private static readonly string Scripts = Repository.PathOf("tests/Skein.Export.Tests/Runtimes");

    [Fact]
    public async Task Python_accepts_and_reproduces_every_model()
    {
        string? python = await Python.FindAsync("onnx", "onnxruntime");
        Assert.SkipWhen(python is null, "no python3 on PATH has onnx and onnxruntime (.ci/install puts one in artifacts/tools/bin)");
        await models.WriteAsync();

        (int exitCode, string output, string errors) =
            await Python.RunAsync(python, Path.Combine(Scripts, "check.py"), models.Folder);

        Assert.True(exitCode == 0, errors);
        models.AssertReproduced(output);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Chromium_reproduces_every_model()
    {
        string? chromium = Python.OnPath("chromium", "chromium-browser", "google-chrome").FirstOrDefault();
        string runtime = Repository.PathOf(".ci/node_modules/onnxruntime-web/dist");
        Assert.SkipWhen(chromium is null || !Directory.Exists(runtime), "Chromium or onnxruntime-web is not installed (.ci/install)");
        await models.WriteAsync();
        using IPlaywright playwright = await Playwright.CreateAsync();
        await using IBrowser browser = await playwright.Chromium.LaunchAsync(new BrowserTypeLaunchOptions { ExecutablePath = chromium });
        IPage page = await browser.NewPageAsync();

        // Every request is answered from these folders, so none reaches a socket.
        await page.RouteAsync("**/*", route =>
        {
            string name = Path.GetFileName(new Uri(route.Request.Url).LocalPath);
            string? file = new[] { models.Folder, Scripts, runtime }.Select(folder => Path.Combine(folder, name))
                .FirstOrDefault(File.Exists);
            string type = Path.GetExtension(name) switch { ".mjs" => "text/javascript", ".wasm" => "application/wasm", _ => "text/html" };
            return route.FulfillAsync(file is null ? new() { Body = "", ContentType = type } : new() { Path = file, ContentType = type });
        });
        await page.GotoAsync("http://localhost/", new() { Timeout = (float)Patience.TotalMilliseconds });

        models.AssertReproduced(await page.EvaluateAsync<string>("async () => (await import('./check.mjs')).check()")
            .WaitAsync(Patience, TestContext.Current.CancellationToken));
    }
}
