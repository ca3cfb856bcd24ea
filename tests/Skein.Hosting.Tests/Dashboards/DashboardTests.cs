using System.Net;
using System.Text.Json;
using Skein.Hosting.Observability;
using Skein.Hosting.Observability.Dashboard;

namespace Skein.Hosting.Tests.Dashboards;

/// <summary>The dashboard's server: who is let in, and what it answers.</summary>
public sealed class DashboardTests : IDisposable
{
    private static readonly IPEndPoint Anywhere = new(IPAddress.Loopback, 0);

    private readonly MadeUpRun run = new();
    private readonly HttpClient client = new(new SocketsHttpHandler { UseCookies = false }) { Timeout = TimeSpan.FromSeconds(30) };

    public void Dispose()
    {
        client.Dispose();
        run.Dispose();
    }

    [Fact]
    public async Task Only_who_has_the_token_is_let_in_and_no_other_page_or_name()
    {
        await using Dashboard dashboard = await Dashboard.StartAsync([run.Root], Anywhere, TestContext.Current.CancellationToken);
        (string place, string token) = (dashboard.Address.GetLeftPart(UriPartial.Authority), dashboard.Address.Query["?token=".Length..]);
        Assert.Equal(IPAddress.Loopback, IPAddress.Parse(dashboard.Address.Host));
        foreach (string path in (string[])["/", "/app.js", "/api/runs", "/api/changes"])
        {
            Assert.Equal(HttpStatusCode.Unauthorized, await StatusAsync(path, null));
            Assert.Equal(HttpStatusCode.Unauthorized, await StatusAsync(path, $"{token[..^1]}x"));
            Assert.Equal(HttpStatusCode.Forbidden, await StatusAsync(path, token, ("Host", "rebound.example")));
            Assert.Equal(HttpStatusCode.Forbidden, await StatusAsync(path, token, ("Origin", "http://elsewhere.example")));
            Assert.Equal(HttpStatusCode.Forbidden, await StatusAsync(path, token, ("Sec-Fetch-Site", "same-site")));
            Assert.Equal(HttpStatusCode.OK, await StatusAsync(path, token, ("Origin", place), ("Sec-Fetch-Site", "same-origin")));
            Assert.Equal(HttpStatusCode.OK, await StatusAsync(path, token, ("Host", "localhost:8080")));
        }

        using HttpResponseMessage page = await client.GetAsync(dashboard.Address, TestContext.Current.CancellationToken);
        Assert.Contains("default-src 'none'; script-src 'self'", Header(page, "Content-Security-Policy"), StringComparison.Ordinal);
        string cookie = Header(page, "Set-Cookie");
        Assert.Contains("httponly", cookie, StringComparison.OrdinalIgnoreCase);
        Assert.Contains("samesite=strict", cookie, StringComparison.OrdinalIgnoreCase);
        Assert.Equal(HttpStatusCode.OK, await StatusAsync("/api/runs", null, ("Cookie", cookie.Split(';')[0])));

        async Task<HttpStatusCode> StatusAsync(string path, string? bearer, params (string Name, string Value)[] headers)
        {
            using var request = new HttpRequestMessage(HttpMethod.Get, place + path);
            if (bearer is not null) request.Headers.Authorization = new("Bearer", bearer);
            foreach ((string name, string value) in headers) request.Headers.TryAddWithoutValidation(name, value);
            // That of changes never ends.
            using HttpResponseMessage response =
                await client.SendAsync(request, HttpCompletionOption.ResponseHeadersRead, TestContext.Current.CancellationToken);
            return response.StatusCode;
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_run_is_described_with_its_events_at_their_steps()
    {
        await using Dashboard dashboard = await Dashboard.StartAsync([run.Root], Anywhere, TestContext.Current.CancellationToken);
        Assert.Equal(1, dashboard.Runs);
        JsonElement listed = (await AskAsync(dashboard, "runs")).GetProperty("runs")[0];
        Assert.Equal(("digits", "ddp", 400, 300), (
            listed.GetProperty("workload").GetString(), listed.GetProperty("strategy").GetString(), listed.GetProperty("step").GetInt32(),
            listed.GetProperty("steps").GetInt32()));
        // The page has the first answers with it, names of metrics too.
        string page = await client.GetStringAsync(dashboard.Address, TestContext.Current.CancellationToken);
        Assert.Contains("\"names\":{\"names\":[\"epoch\",\"loss\",\"\\u003Cimg", page, StringComparison.Ordinal);
        Assert.DoesNotContain("<img", page, StringComparison.Ordinal);
        JsonElement details = await AskAsync(dashboard, "run?run=digits");
        // One second at 10 ms a step.
        Assert.InRange(details.GetProperty("faults")[0].GetProperty("step").GetInt32(), 101, 102);
        Assert.Equal(
            ["100 elsewhere", "200 deleted", "300 kept", "400 incomplete"],
            details.GetProperty("checkpoints").EnumerateArray()
                .Select(static saved => $"{saved.GetProperty("step")} {saved.GetProperty("state")}"));
        Assert.Equal(2, details.GetProperty("generations")[1].GetProperty("generation").GetInt32());

        JsonElement ranks = await AskAsync(dashboard, "ranks?run=digits&name=communication_seconds&points=50");
        Assert.Equal(0.8, ranks.GetProperty("ranks")[0].GetProperty("phases").GetProperty("communication").GetDouble(), 1e-4);
        Assert.Equal(0.4, ranks.GetProperty("ranks")[1].GetProperty("phases").GetProperty("communication").GetDouble(), 1e-4);
        JsonElement logs = await AskAsync(dashboard, "logs?run=digits&find=ONERROR&log=rank-1");
        Assert.Equal(MadeUpRun.Markup, Assert.Single(logs.GetProperty("lines").EnumerateArray()).GetProperty("text").GetString());
        Assert.Equal(0, (await AskAsync(dashboard, "findings?run=digits")).GetArrayLength());
        foreach (string question in (string[])["run?run=../digits", "curves?run=", "trace?run=digits", "nothing"])
        {
            using HttpResponseMessage response =
                await client.GetAsync(AddressOf(dashboard, question), TestContext.Current.CancellationToken);
            Assert.Equal(HttpStatusCode.NotFound, response.StatusCode);
            string line = await response.Content.ReadAsStringAsync(TestContext.Current.CancellationToken);
            Assert.DoesNotContain(run.Root, line, StringComparison.Ordinal);
        }
    }

    [Fact]
    public async Task Changes_are_told_and_what_is_no_run_is_left_out()
    {
        Directory.CreateDirectory(Path.Combine(run.Root, "empty"));
        File.WriteAllText(Path.Combine(Directory.CreateDirectory(Path.Combine(run.Root, "foreign")).FullName, "config.json"), "{");
        await using Dashboard dashboard = await Dashboard.StartAsync([run.Root], Anywhere, TestContext.Current.CancellationToken);
        using var events = new StreamReader(
            await client.GetStreamAsync(AddressOf(dashboard, "changes"), TestContext.Current.CancellationToken));
        Assert.Equal("data: []", await events.ReadLineAsync(TestContext.Current.CancellationToken));
        await events.ReadLineAsync(TestContext.Current.CancellationToken);
        run.AddSteps(401, 1);
        Assert.Equal("data: [\"digits\"]", await events.ReadLineAsync(TestContext.Current.CancellationToken));
        Assert.Equal(401, (await AskAsync(dashboard, "curves?run=digits&name=loss")).GetProperty("last").GetInt32());
    }

    [Theory]
    [InlineData("{}", "loss", "squared error of price")]
    [InlineData("""{"test_loss":9,"test_metrics":{"rmse":3,"r2":0.5},"units":{"rmse":"price"}}""", "rmse", "price")]
    [InlineData("""{"test_loss":9,"test_metrics":{"rmse":3,"r2":0.5}}""", "rmse", null)]
    [InlineData("""{"test_accuracy":0.9,"test_metrics":{"accuracy":0.9,"f1":0.2},"verdict":{"metric":"f1"}}""", "f1", null)]
    public async Task A_listed_score_has_its_name_and_unit(string summary, string name, string? unit)
    {
        run.Write("config.json", """{"workload":"trees","loss_unit":"squared error of price"}""");
        run.Write("summary.json", summary);
        await using Dashboard dashboard = await Dashboard.StartAsync([run.Root], Anywhere, TestContext.Current.CancellationToken);
        JsonElement score = (await AskAsync(dashboard, "runs")).GetProperty("runs")[0].GetProperty("score");
        Assert.Equal((name, unit), (score.GetProperty("name").GetString(), score.GetProperty("unit").GetString()));
    }

    [Fact]
    public void A_trailing_separator_keeps_the_name_of_a_run() =>
        Assert.Equal("digits", Assert.Single(new RunLibrary([run.Directory + Path.DirectorySeparatorChar]).Runs).Name);

    [Fact]
    public void A_run_with_a_heartbeat_is_running_however_long_its_step_takes()
    {
        File.SetLastWriteTimeUtc(Path.Combine(run.Directory, "metrics.jsonl"), DateTime.UtcNow.AddHours(-1));
        run.Write("run.lock", "");
        run.Write("status.json", """{"state":"running"}""");
        Assert.Equal(RunPhase.Running, RunState.Read(run.Directory).Phase);

        File.SetLastWriteTimeUtc(Path.Combine(run.Directory, "status.json"), DateTime.UtcNow.AddMinutes(-1));
        Assert.Equal(RunPhase.Stopped, RunState.Read(run.Directory).Phase);

        run.Write("summary.json", """{"paused_at":0.5}""");
        Assert.Equal(RunPhase.Paused, RunState.Read(run.Directory).Phase);
    }

    [Fact]
    public async Task A_port_that_is_in_use_is_named()
    {
        await using Dashboard dashboard = await Dashboard.StartAsync([run.Root], Anywhere, TestContext.Current.CancellationToken);
        var taken = new IPEndPoint(IPAddress.Loopback, dashboard.Address.Port);
        IOException error = await Assert.ThrowsAsync<IOException>(
            () => Dashboard.StartAsync([run.Root], taken, TestContext.Current.CancellationToken));
        Assert.StartsWith($"port {dashboard.Address.Port} is in use", error.Message, StringComparison.Ordinal);
    }

    private static string Header(HttpResponseMessage response, string name) => string.Join('\n', response.Headers.GetValues(name));

    private static Uri AddressOf(Dashboard dashboard, string question) =>
        new(dashboard.Address, $"/api/{question}{(question.Contains('?') ? '&' : '?')}{dashboard.Address.Query[1..]}");

    private async Task<JsonElement> AskAsync(Dashboard dashboard, string question)
    {
        using var document = JsonDocument.Parse(
            await client.GetStringAsync(AddressOf(dashboard, question), TestContext.Current.CancellationToken));
        return document.RootElement.Clone();
    }
}
