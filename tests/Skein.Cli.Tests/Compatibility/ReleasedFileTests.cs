using System.Globalization;
using System.Net;
using System.Net.Http.Headers;
using System.Text.Json;
using Skein.Hosting.Observability.Dashboard;
using Skein.TestKit;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>Today's command reads the files of each release, and answers as that release did.</summary>
[Trait("Tier", "Full")]
public sealed class ReleasedFileTests : IDisposable
{
    private readonly string before = Environment.CurrentDirectory;
    private ReleaseScenario? scenario;

    public static TheoryData<string> Scenarios => [.. ReleaseScenario.With("test")];

    public static TheoryData<string> Dashboards => [.. ReleaseScenario.With("route")];

    public void Dispose()
    {
        Environment.CurrentDirectory = before;
        scenario?.Dispose();
    }

    [Theory]
    [MemberData(nameof(Scenarios))]
    public async Task Commands_print_the_released_fields_and_values(string name)
    {
        foreach (RecordedCommand command in Enter(name).For("test"))
        {
            (int code, string[] output, string[] errors) = await InProcess.RunAsync(command.Arguments());
            Assert.True(code == command.Exit, $"{command.Command} ended with {code}: {string.Join('\n', errors)}");
            command.AssertMatches(output[^1]);
        }

        Assert.Empty(scenario!.CompareStatus());
        if (!Directory.Exists("expected")) return;
        Assert.All(Directory.GetFiles("expected"), static path => AssertSamePredictions(path, File.ReadLines(Path.GetFileName(path))));
    }

    [Theory]
    [InlineData("a12f0976/sharded", "hospitals --optimizer adam")]
    [InlineData("a12f0976/pipeline", "hospitals --optimizer momentum")]
    [InlineData("a12f0976/tensor", "digits --optimizer momentum")]
    [InlineData("a12f0976/mesh", "hospitals --optimizer adam")]
    [InlineData("a12f0976/parameter-server", "hospitals --optimizer adam")]
    public async Task One_process_resumes_a_released_checkpoint_with_the_losses_of_the_released_strategy(string name, string options)
    {
        RecordedCommand resumed = Assert.Single(Enter(name).For("processes"));
        (int code, string[] output, string[] errors) = await InProcess.RunAsync(
            $"train {options} --max-steps 8 --resume --run-dir run --json".Split(' '));

        Assert.True(code == 0, string.Join('\n', errors));
        using JsonDocument result = JsonDocument.Parse(output[^1]);
        Assert.Equal(4, result.RootElement.GetProperty("resumed_from_step").GetInt64());
        Assert.Equal(resumed.Output.GetProperty("test_loss").GetDouble(), result.RootElement.GetProperty("test_loss").GetDouble(), 1e-5);
    }

    [Theory]
    [MemberData(nameof(Dashboards))]
    public async Task The_dashboard_serves_the_released_routes(string name)
    {
        CancellationToken token = TestContext.Current.CancellationToken;
        ReleaseScenario files = Enter(name);
        await using Dashboard dashboard = await Dashboard.StartAsync(["run"], new IPEndPoint(IPAddress.Loopback, 0), token);
        using var client = new HttpClient(new SocketsHttpHandler { UseProxy = false }) { BaseAddress = dashboard.Address };
        client.DefaultRequestHeaders.Authorization = new AuthenticationHeaderValue("Bearer", dashboard.Address.Query.Split('=')[1]);

        foreach (RecordedCommand route in files.For("route"))
        {
            route.AssertMatches(await client.GetStringAsync(new Uri(route.Command, UriKind.Relative), token));
        }

        Assert.Equal(
            File.ReadAllBytes("run/trace.json"), await client.GetByteArrayAsync(new Uri("api/trace?run=run", UriKind.Relative), token));
        using var changes = new StreamReader(await client.GetStreamAsync(new Uri("api/changes", UriKind.Relative), token));
        Assert.Equal("data: []", await changes.ReadLineAsync(token));
    }

    [Theory]
    [InlineData("""{"steps":8,"loss":0.5,"ranks":[{"rank":1}],"added":1}""", 0)]
    [InlineData("""{"steps":9,"loss":0.5,"ranks":[{"rank":0}]}""", 1)]
    [InlineData("""{"steps":8,"loss":"0.5","ranks":[{"rank":0}]}""", 1)]
    [InlineData("""{"steps":8,"ranks":[{"number":0}]}""", 2)]
    public void The_comparison_finds_changed_values_changed_types_and_missing_fields(string now, int differences)
    {
        var recorded = new RecordedCommand(
            "test", "steps", "train", 0, JsonElement.Parse("""{"steps":8,"loss":0.25,"ranks":[{"rank":0}]}"""));
        Assert.Equal(differences, recorded.Differences(now).Count);
    }

    [Theory]
    [InlineData("""{"epsilon":3.1,"loss":0.5004,"steps":2000}""", 0)]
    [InlineData("""{"epsilon":2.9999,"loss":0.5,"steps":2000}""", 1)]
    [InlineData("""{"epsilon":null,"loss":0.5,"steps":2000}""", 1)]
    [InlineData("""{"epsilon":3,"loss":0.501,"steps":2001}""", 2)]
    public void A_training_may_round_otherwise_but_keeps_its_counts_and_its_epsilon(string now, int differences)
    {
        var recorded = new RecordedCommand(
            "test", "loss steps", "train digits", 0, JsonElement.Parse("""{"epsilon":3,"loss":0.5,"steps":2000}"""));
        Assert.Equal(differences, recorded.Differences(now).Count);
    }

    // Later releases may add columns.
    internal static void AssertSamePredictions(string expected, IEnumerable<string> predicted)
    {
        string[][] then = Cells(File.ReadLines(expected)), now = Cells(predicted);
        Assert.Equal(then.Length, now.Length);
        foreach ((int column, string name) in then[0].Index())
        {
            Assert.Contains(name, now[0]);
            int moved = Array.IndexOf(now[0], name);
            // A detector computes fractions of the image, whose side has 32 pixels.
            double unit = name is "x" or "y" or "width" or "height" ? 32 : 1;
            foreach ((string old, string cell) in then.Zip(now, (first, second) => (first[column], second[moved])))
            {
                if (!double.TryParse(old, CultureInfo.InvariantCulture, out double number)) Assert.Equal(old, cell);
                else Assert.Equal(number, double.Parse(cell, CultureInfo.InvariantCulture), 1e-5 * Math.Max(unit, Math.Abs(number)));
            }
        }

        static string[][] Cells(IEnumerable<string> lines) => [.. lines.Select(static line => line.Split(','))];
    }

    private ReleaseScenario Enter(string name)
    {
        scenario = new ReleaseScenario(name);
        Environment.CurrentDirectory = scenario.Folder;
        return scenario;
    }
}
