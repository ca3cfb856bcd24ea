using System.Net;
using System.Text.RegularExpressions;
using System.Threading.Channels;
using Deque.AxeCore.Commons;
using Microsoft.Playwright;
using Skein.Core.Runs;
using Skein.Hosting.Observability.Dashboard;
using Skein.TestKit;

namespace Skein.Hosting.Tests.Dashboards;

/// <summary>The dashboard's page in a real browser: what it shows, that everybody can use it, and that nothing gets out or in.</summary>
[Trait("Tier", "Full")]
public sealed class DashboardPageTests : IDisposable
{
    // The view that is there at first comes last.
    private static readonly (string Key, string View, string Shows)[] Views =
    [
        ("1", "result", ".quality .card"), ("3", "ranks", ".shares .bar"), ("4", "events", ".view table"), ("5", "logs", ".lines p"),
        ("6", "settings", ".view table"), ("2", "curves", ".u-wrap canvas"),
    ];

    private readonly MadeUpRun other = new("other", ranks: 1, steps: 50);
    private readonly MadeUpRun run = new();
    private readonly List<string> errors = [];

    public void Dispose()
    {
        run.Dispose();
        other.Dispose();
    }

    [Fact]
    public async Task Every_view_draws_live_and_is_accessible_and_a_report_needs_no_server()
    {
        string chromium = FindChromium();
        // The page opens with the run that has changed last.
        File.SetLastWriteTimeUtc(Path.Combine(other.Directory, "metrics.jsonl"), DateTime.UtcNow.AddHours(-1));
        using IPlaywright playwright = await Playwright.CreateAsync();
        await using IBrowser browser = await playwright.Chromium.LaunchAsync(new BrowserTypeLaunchOptions { ExecutablePath = chromium });
        await using Dashboard dashboard =
            await Dashboard.StartAsync([run.Root, other.Root], new IPEndPoint(IPAddress.Loopback, 0),
                TestContext.Current.CancellationToken);
        IPage page = await OpenAsync(browser, dashboard.Address, 1920, ColorScheme.Light);
        await CheckViewsAsync(page, "light", "{}");
        await ZoomAndCompareAsync(page);
        await page.CloseAsync();
        page = await OpenAsync(browser, dashboard.Address, 400, ColorScheme.Dark);
        // The rest is the same in both.
        await CheckViewsAsync(page, "dark", "{ runOnly: ['color-contrast'] }");

        // Nothing but the recorders tells of a hang.
        await Assertions.Expect(page.Locator(".banner")).ToBeEmptyAsync();
        new MadeUpRecorder(1, 2).Sent(0, 8 << 20, 0.1).AllReduce(1, 1.1).Write(run.Directory, 10);
        new MadeUpRecorder(0, 2).AllReduce(1, 1.1).AllReduce(2).Write(run.Directory, 10);
        await page.Locator(".banner :text('missing collective on rank 1')").WaitForAsync(new LocatorWaitForOptions { Timeout = 120_000 });

        run.AddSteps(401, 10);
        await Assertions.Expect(page.Locator(".facts")).ToContainTextAsync("410");
        await File.AppendAllTextAsync(
            Path.Combine(run.Directory, "faults.jsonl"), $$"""{"time":"{{MadeUpRecorder.TimeAt(1.5):O}}","fault":"stop","rank":1}""",
            TestContext.Current.CancellationToken);
        string report = Path.Combine(run.Root, "report.html");
        RunReport.Write(run.Directory, report);
        Assert.Empty(errors);
        // Pages that are still open would complain that their server has gone.
        foreach (IPage open in browser.Contexts.SelectMany(static context => context.Pages).ToArray()) await open.CloseAsync();
        await dashboard.DisposeAsync();
        page = await OpenAsync(browser, new Uri(report), 1280, ColorScheme.Light);
        await page.Keyboard.PressAsync("3");
        await page.Locator(".card:has-text('Network bandwidth') canvas").WaitForAsync();
        // Not the kill of long before.
        await Assertions.Expect(page.Locator(".card:has-text('Recent collectives') canvas"))
            .ToHaveAttributeAsync("aria-label", new Regex("^The collectives [^;]*; stop of rank 1$"));
        // No rank has spent any time on them.
        await page.GetByLabel("Metric", new PageGetByLabelOptions { Exact = true }).SelectOptionAsync("checkpoint_seconds");
        await page.Locator(".picture canvas[aria-label^=Checkpoint]").WaitForAsync();
        await ShowOtherKindsAsync(browser);
        await ShowResultAsync(browser);
        await ShowReleasedResultAsync(browser);
        await ShowForecastAsync(browser);
        await ShowStudyAsync(browser);
        await ShowFineTuneAsync(browser);
        Assert.Empty(errors);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_live_run_disturbs_no_reader_and_the_address_keeps_the_view()
    {
        string chromium = FindChromium();
        run.Write("job.json", """{"tree_option":["num_leaves=7"]}""");
        using IPlaywright playwright = await Playwright.CreateAsync();
        await using IBrowser browser = await playwright.Chromium.LaunchAsync(new BrowserTypeLaunchOptions { ExecutablePath = chromium });
        await using Dashboard dashboard = await Dashboard.StartAsync([run.Root, other.Root], new IPEndPoint(IPAddress.Loopback, 0));
        IPage page = await OpenAsync(browser, new Uri($"{dashboard.Address}#run=digits"), 1280, ColorScheme.Light);

        await page.Locator("[data-choice=Log]").ClickAsync();
        await page.ReloadAsync();
        await Assertions.Expect(page.Locator("[data-choice=Log]")).ToHaveAttributeAsync("aria-pressed", "true");

        await page.GetByLabel("Compare other").ClickAsync();
        await page.Locator("[data-view=settings]").ClickAsync();
        await page.Locator(".card:has-text('Settings that differ') tr:has-text('num_leaves=7')").WaitForAsync();
        await page.Locator(".view summary").Last.ClickAsync();
        await page.GetByLabel("Compare digits").FocusAsync();
        foreach (int step in (int[])[401, 402])
        {
            run.AddSteps(step, 1);
            await Assertions.Expect(page.Locator(".facts")).ToContainTextAsync($"{step}");
        }

        await Assertions.Expect(page.Locator(".view details[open]")).ToHaveCountAsync(1);
        await Assertions.Expect(page.GetByLabel("Compare digits")).ToBeFocusedAsync();
        await page.GoBackAsync();
        await page.Locator("[data-view=curves][aria-current=true]").WaitForAsync();

        await SwitchViewDuringRefreshAsync(page);
        await page.SetViewportSizeAsync(400, 800);
        await page.Locator("main .drawer").ClickAsync();
        await page.Locator("aside .drawer").ClickAsync();
        await Assertions.Expect(page.Locator("aside")).ToBeHiddenAsync();
        Assert.Empty(errors);
    }

    private static string FindChromium()
    {
        string? path = Python.OnPath("chromium", "chromium-browser", "google-chrome").FirstOrDefault();
        Assert.SkipWhen(path is null, "Chromium is not installed (Debian: apt-get install chromium)");
        return path;
    }

    // The refresh gets its answer while the new view is still waiting for its own.
    private async Task SwitchViewDuringRefreshAsync(IPage page)
    {
        await page.GetByLabel("Compare other").ClickAsync();
        await page.Locator(".legend .value").First.WaitForAsync();
        var held = Channel.CreateUnbounded<IRoute>();
        await page.RouteAsync("**/api/run?*", route => held.Writer.TryWrite(route) ? Task.CompletedTask : route.ContinueAsync());
        run.AddSteps(403, 1);
        IRoute ofRefresh = await held.Reader.ReadAsync();
        await page.Locator("[data-view=events]").ClickAsync();
        IRoute ofNewView = await held.Reader.ReadAsync();
        held.Writer.Complete();
        await page.RunAndWaitForRequestFinishedAsync(() => ofRefresh.ContinueAsync());
        await ofNewView.ContinueAsync();
        while (held.Reader.TryRead(out IRoute? later)) await later.ContinueAsync();
        await page.Locator(".card:has-text('Membership changes')").WaitForAsync();
    }

    /// <summary>What only parameter servers, gossips and federations have.</summary>
    private async Task ShowOtherKindsAsync(IBrowser browser)
    {
        other.Write("config.json", """{"workload":"digits","strategy":"federated","client_labels":[[5,0,1],[0,7,2]]}""");
        other.Write(
            "summary.json", """{"staleness_histogram":[4,9,2],"consensus_history":[[1,0.5],[2,0.2]],"client_accuracies":[0.9,0.7]}""");
        other.Write("metrics.jsonl", """{"round":1,"loss":2,"epsilon":0.5}""" + "\n" + """{"round":2,"loss":1,"epsilon":0.8}""" + "\n");
        string report = Path.Combine(other.Root, "report.html");
        RunReport.Write(other.Directory, report);
        IPage page = await OpenAsync(browser, new Uri(report), 1280, ColorScheme.Light);
        await page.Locator(".card:has-text('Privacy spent') canvas").WaitForAsync();
        await page.Keyboard.PressAsync("3");
        await page.Locator(".card:has-text('Samples of each label') canvas").WaitForAsync();
        await page.Locator(".card:has-text('Accuracy per client') canvas").WaitForAsync();
        await page.Keyboard.PressAsync("6");
        await Assertions.Expect(page.Locator(".card:has-text('Staleness of updates') .bar")).ToHaveCountAsync(3);
        await page.Locator(".card:has-text('from their mean') canvas").WaitForAsync();
    }

    /// <summary>A rare class, whose verdict goes by the average precision.</summary>
    private async Task ShowResultAsync(IBrowser browser)
    {
        other.Write(
            "summary.json",
            """
            {"target":"<b>fraud","test_rows":100,"validation":{"kind":"group","group_column":"customer"},"warnings":["<b>few rows"],
            "test_metrics":{"accuracy":0.9,"average_precision":0.25,"f1":0.286,"auc":0.9997},
            "baseline_metrics":{"accuracy":0.95,"average_precision":0.05},
            "initial_metrics":{"average_precision":0.125},"test_intervals":{"average_precision":[0.04,0.5]},"decision_threshold":0.17,
            "verdict":{"outcome":"unclear","metric":"average_precision","text":"<b>could be chance"},
            "privacy_statement":{"text":"<b>each row"},"spending_text":"epsilon 3",
            "column_importance":{"measure":"log_loss","rows":100,"columns":[{"name":"<b>a","importance":2},{"name":"b","importance":-1}]},
            "candidates":[{"model":"linear","weight":0},{"model":"trees","weight":1,"validation_metrics":{"average_precision":0.3}}],
            "test_charts":{"labels":["0","1"],"confusion":[[88,7],[3,2]],"omitted_classes":0,"positive_label":"1",
            "thresholds":[{"threshold":0.17,"rows":9,"precision":0.25,"recall":0.4,"f1":0.3},{"threshold":0.5,"rows":0,"recall":0,"f1":0}],
            "curves":[{"label":"1","false_positive_rate":[1],"recall":[1],"precision":[0.05],
            "calibration":[{"rows":100,"predicted":0.06,"observed":0.05}]}]}}
            """);
        string report = Path.Combine(other.Root, "report.html");
        RunReport.Write(other.Directory, report);
        IPage page = await OpenAsync(browser, new Uri(report), 400, ColorScheme.Dark, ".overview");

        Assert.Matches(
            "<b>fraud.*Average precision0.25.*0.04 to 0.5.*Baseline0.05.*0.125.*<b>could be chance.*100 rows held out by customer",
            await page.Locator(".overview").TextContentAsync());
        Assert.Equal(["0.17 (in use)", "9", "22.2 %", "40.0 %", "0.286"], await page.Locator(".in-use td").AllTextContentsAsync());
        await Assertions.Expect(page.Locator("tr:has-text('AUC')")).ToContainTextAsync("0.9997");
        Assert.Equal(["<b>a", "2", "b", "-1"], await page.Locator(".importance span").AllTextContentsAsync());
        Assert.Equal(["<b>few rows"], await page.Locator(".warnings p").AllTextContentsAsync());
        Assert.Equal(["<b>each row", "epsilon 3"], await page.Locator(".card:has(h2:text-is('Privacy')) p").AllTextContentsAsync());
        Assert.Equal(["trees", "linear"], await page.Locator(".card:has-text('blend') td:first-child").AllTextContentsAsync());
        await page.EvaluateAsync(new BundledAxeScriptProvider().GetScript());
        await CheckViewAsync(page, "dark result", "{}");
    }

    /// <summary>Its own interval is far from the baseline, but only because of the rows that it was trained on.</summary>
    private async Task ShowReleasedResultAsync(IBrowser browser)
    {
        other.Write(
            "summary.json",
            """
            {"target":"y","test_rows":100,"test_metrics":{"rmse":1},"baseline_metrics":{"rmse":3},"test_intervals":{"rmse":[0.9,1.1]},
            "unseen_test_metrics":{"rmse":3}}
            """);
        string report = Path.Combine(other.Root, "report.html");
        RunReport.Write(other.Directory, report);
        IPage page = await OpenAsync(browser, new Uri(report), 400, ColorScheme.Light, ".overview");

        Assert.Matches("RMSE1.*Baseline3", await page.Locator(".overview").TextContentAsync());
        await Assertions.Expect(page.Locator(".verdict")).ToHaveCountAsync(0);
        await page.CloseAsync();
    }

    private async Task ShowForecastAsync(IBrowser browser)
    {
        const string Backtest = """
            "target":"<b>y","origin":"2024-02","actual":[1,null,3],"prediction":[2],"lower":[1],"upper":[4],"baseline":[1]
            """;
        IPage page = await OpenChartAsync($$"""{{Backtest}},"series":"a" """);
        Assert.Contains("Steps after 2024-02", await page.Locator(".forecast text").AllTextContentsAsync());
        await page.CloseAsync();

        string first = Series("a", 5), second = Series("<b>", 7);
        page = await OpenChartAsync($$"""{{first}},"time_column":"<b>t","series_count":60,"largest":[{ {{first}} },{ {{second}} }]""");
        await page.Locator(".forecast select").SelectOptionAsync("<b>");

        Assert.Equal(["2024-04", "7", "4", "9"], await page.Locator(".forecast td").AllTextContentsAsync());
        Assert.Contains("2024-01", await page.Locator(".forecast text").AllTextContentsAsync());
        await Assertions.Expect(page.Locator(".chooser")).ToContainTextAsync("2 largest of 60");
        await Assertions.Expect(page.Locator(".forecast polygon.future")).ToBeVisibleAsync();
        await Assertions.Expect(page.Locator(".forecast b")).ToHaveCountAsync(0);
        await page.EvaluateAsync(new BundledAxeScriptProvider().GetScript());
        await CheckViewAsync(page, "forecast", "{}");
        await page.CloseAsync();

        static string Series(string name, int next) => $$"""
            {{Backtest}},"series":"{{name}}","times":["2024-01","2024-02","2024-03","2024-04"],
            "future":{"prediction":[{{next}}],"lower":[4],"upper":[9]}
            """;

        Task<IPage> OpenChartAsync(string fields)
        {
            other.Write("summary.json", $$"""{"task":"forecast","test_metrics":{"mae":1},"task_charts":{"forecast":{ {{fields}} } } }""");
            string report = Path.Combine(other.Root, "report.html");
            RunReport.Write(other.Directory, report);
            return OpenAsync(browser, new Uri(report), 400, ColorScheme.Dark, ".forecast");
        }
    }

    private async Task ShowStudyAsync(IBrowser browser)
    {
        string study = Directory.CreateDirectory(Path.Combine(other.Root, "study")).FullName;
        await File.WriteAllTextAsync(
            Path.Combine(study, "study.jsonl"),
            """
            {"version":1,"sampler":"tpe","scheduler":"asha","metric":"auc","direction":"maximize","log_scales":["lr"]}
            {"number":0,"parameters":{"lr":0.1,"<b>":"a"},"state":"running","values":[],"steps":0}
            {"number":0,"parameters":{"lr":0.1,"<b>":"a"},"state":"paused","value":0.95,"values":[0.95],"steps":9}
            {"number":1,"parameters":{"lr":1,"<b>":"<b>"},"state":"failed","values":[],"steps":0,"failure":"<b>crashed</b>"}
            {"number":2,"parameters":{"lr":0.01,"<b>":"a"},"state":"completed","value":0.9,"values":[0.8,0.9],"steps":27}
            {"number":3,"param
            """);
        foreach (int number in (int[])[0, 2])
        {
            string trial = Directory.CreateDirectory(Path.Combine(study, RunFiles.Trial(number))).FullName;
            foreach (string file in Directory.GetFiles(other.Directory)) File.Copy(file, Path.Combine(trial, Path.GetFileName(file)));
        }

        await using Dashboard dashboard = await Dashboard.StartAsync([study], new IPEndPoint(IPAddress.Loopback, 0));
        IPage page = await OpenAsync(browser, new Uri($"{dashboard.Address}#run=study"), 1280, ColorScheme.Light, ".trials");
        Assert.Equal(["auc 0.9", "auc 0.95"], await page.Locator("li.trial b").AllTextContentsAsync());
        await page.CloseAsync();
        string report = Path.Combine(other.Root, "report.html");
        RunReport.Write(study, report);
        page = await OpenAsync(browser, new Uri(report), 1280, ColorScheme.Light, ".trials");
        ILocator numbers = page.Locator(".trials td:first-child");
        Assert.Equal(["2", "0", "1"], await numbers.AllTextContentsAsync());
        await page.Locator("th button:text-is('lr')").ClickAsync();
        await page.Locator("th[aria-sort=ascending] button").ClickAsync();
        await page.Locator("th[aria-sort=descending]").WaitForAsync();
        Assert.Equal(["1", "0", "2"], await numbers.AllTextContentsAsync());
        Assert.Equal((3, 0), (await page.Locator(".coordinates polyline").CountAsync(), await page.Locator("main b").CountAsync()));
        await page.CloseAsync();
    }

    private async Task ShowFineTuneAsync(IBrowser browser)
    {
        other.Write(
            "summary.json",
            """
            {"workload":"pretrained","task":"language-model","model":"/models/<b>llama","steps":30,"test_loss":1.25,"test_rows":5,
            "test_metrics":{"loss":1.25},"baseline":"the base model","baseline_metrics":{"loss":2.5},"baseline_loss":2.5,"improved":true,
            "verdict":{"outcome":"better","metric":"loss","text":"The model beats the baseline"},
            "bits_per_byte_by_source":{"<b>de":2.5,"hi":1.25},
            "best_step":10,"task_charts":{"fine_tuning":{"validation":[[0,2.4],[10,1.2],[30,1.6]],"answer_tokens":32,"is_divided":false,
            "answers":[{"prompt":"<b>q","expected":"<b>a","before":"","after":"<b>b"}]}}}
            """);
        string report = Path.Combine(other.Root, "report.html");
        RunReport.Write(other.Directory, report);
        IPage page = await OpenAsync(browser, new Uri(report), 400, ColorScheme.Light, ".overview");

        Assert.Matches(
            "^Fine-tuned from <b>llama.*Loss1.25.*Baseline2.5.*the base model.*The model beats the baseline",
            await page.Locator(".overview").TextContentAsync());
        Assert.Equal("Step 10: 1.2", await page.Locator(".fine-tuning circle[r='5']").TextContentAsync());
        Assert.Equal(["<b>de", "2.5", "hi", "1.25"], await page.Locator(".fine-tuning .importance span").AllTextContentsAsync());
        Assert.Equal(["<b>q", "<b>a", "no text", "<b>b"], await page.Locator(".sample-answer dd").AllTextContentsAsync());
        await page.EvaluateAsync(new BundledAxeScriptProvider().GetScript());
        await CheckViewAsync(page, "fine-tune", "{}");
    }

    private async Task<IPage> OpenAsync(IBrowser browser, Uri address, int width, ColorScheme theme, string? shows = null)
    {
        IPage page = await browser.NewPageAsync(
            new BrowserNewPageOptions { ColorScheme = theme, ViewportSize = new ViewportSize { Width = width, Height = 900 } });
        page.PageError += (_, error) => errors.Add(error);
        // What the page's policy keeps out is told here too.
        page.Console += (_, message) =>
        {
            if (message.Type == "error") errors.Add(message.Text);
        };
        await page.GotoAsync(address.ToString());
        await page.Locator(shows ?? ".u-wrap canvas").First.WaitForAsync();
        await page.Locator(shows ?? ".legend .value").First.WaitForAsync();
        return page;
    }

    private static async Task ZoomAndCompareAsync(IPage page)
    {
        ILocator curve = page.Locator(".u-over").First;
        await curve.DragToAsync(
            curve, new LocatorDragToOptions { SourcePosition = new() { X = 50, Y = 50 }, TargetPosition = new() { X = 200, Y = 50 } });
        await page.WaitForFunctionAsync(@"() => /from=\d+&to=[123]?\d\d&/.test(location.hash)");
        await page.Keyboard.PressAsync("r");
        await page.WaitForFunctionAsync("() => !location.hash.includes('from=')");
        await page.GetByLabel("Compare other").ClickAsync();
        await page.Locator(".legend .value[title=other]").First.WaitForAsync();
        await page.Keyboard.PressAsync("6");
        await page.Locator(".card:has-text('Settings that differ') tr:has-text('World size')").WaitForAsync();
    }

    private static async Task CheckViewsAsync(IPage page, string theme, string options)
    {
        await page.EvaluateAsync(new BundledAxeScriptProvider().GetScript());
        foreach ((string key, string view, string shows) in Views)
        {
            await page.Keyboard.PressAsync(key);
            await page.Locator($"[data-view={view}][aria-current=true]").WaitForAsync();
            await page.Locator(shows).First.WaitForAsync();
            await CheckViewAsync(page, $"{theme} {view}", options);
        }
    }

    private static async Task CheckViewAsync(IPage page, string view, string options)
    {
        Assert.True(await page.EvaluateAsync<bool>("document.documentElement.scrollWidth <= innerWidth"), $"{view} is too wide");
        string[] found = await page.EvaluateAsync<string[]>(
            $"axe.run({options}).then(({{ violations }}) => "
            + "violations.map(one => one.id + ': ' + one.nodes.map(node => node.html).join(' ')))");
        Assert.Equal([], found.Select(one => $"{view}: {one}"));
    }
}
