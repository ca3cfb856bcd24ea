using System.Net;
using System.Net.Http.Headers;
using System.Text.Json;
using Skein.Edge;
using Skein.Federated;
using Skein.TestKit;

namespace Skein.EndToEnd.Compatibility;

/// <summary>Jobs of several processes resume from the files of each release, and end as that release's did.</summary>
public sealed class ReleasedRunTests
{
    // Its workload generates and scores many ratings, whatever the number of steps.
    private const string LongJob = "3c5282c/server-tables";

    // It starts many jobs, and none of them reads stored files.
    private const string FirstCommands = "3c5282c/first-commands";

    public static TheoryData<string> Jobs => [.. ReleaseScenario.With("processes").Except([LongJob, FirstCommands])];

    public static TheoryData<string> Federations => [.. ReleaseScenario.With("coordinator")];

    public static TheoryData<string> Dashboards => [.. ReleaseScenario.With("dashboard")];

    [Theory]
    [MemberData(nameof(Jobs))]
    [InlineData(LongJob, Traits = ["Duration", "Long"])]
    [InlineData(FirstCommands, Traits = ["Duration", "Long"])]
    public async Task Jobs_print_the_released_fields_and_values(string name)
    {
        using var scenario = new ReleaseScenario(name);
        foreach (RecordedCommand command in scenario.For("processes"))
        {
            await using SkeinProcess process = Start(scenario, command);
            await MatchesAsync(command, process);
        }

        Assert.Empty(scenario.CompareStatus());
    }

    [Theory]
    [MemberData(nameof(Dashboards))]
    [Trait("Workers", "Cold")]
    public async Task The_dashboard_prints_the_released_fields(string name)
    {
        using var scenario = new ReleaseScenario(name);
        RecordedCommand command = scenario.For("dashboard").Single();
        await using SkeinProcess dashboard = Start(scenario, command);
        await dashboard.WaitForLinesAsync(1, static line => line.StartsWith('{'));
        command.AssertMatches(dashboard.Output[^1]);
    }

    [Theory]
    [MemberData(nameof(Federations))]
    public async Task A_coordinator_and_its_devices_resume_from_released_state(string name)
    {
        using var scenario = new ReleaseScenario(name);
        Dictionary<string, string[]> sent = Directory.GetFiles(scenario.Folder, "sent.jsonl", SearchOption.AllDirectories)
            .ToDictionary(static path => path, File.ReadAllLines);
        double[] spent = scenario.ReadEpsilons();
        RecordedCommand coordinate = scenario.For("coordinator").Single();
        await using SkeinProcess coordinator = Start(scenario, coordinate);
        string address = $"https://{await coordinator.AddressAsync()}";
        foreach (RecordedCommand command in scenario.For("operator"))
        {
            await using SkeinProcess process = Start(scenario, command);
            await MatchesAsync(command, process);
        }

        await OperatorRoutesAnswerAsync(scenario, address);
        await Task.WhenAll(scenario.For("device").Select(async command =>
        {
            await using SkeinProcess device = Start(scenario, command, "--server", address);
            await MatchesAsync(command, device);
        }).Concat(scenario.For("edge-device").Select(command => EdgeDeviceResumesAsync(scenario, command, address))));
        await MatchesAsync(coordinate, coordinator);
        foreach (RecordedCommand audit in scenario.For("audit"))
        {
            await using SkeinProcess auditor = Start(scenario, audit);
            await MatchesAsync(audit, auditor);
        }

        foreach ((string path, string[] released) in sent) AssertContinued(released, File.ReadAllLines(path));
        double[] epsilons = scenario.ReadEpsilons();
        Assert.Equal(spent, epsilons.Take(spent.Length));
        Assert.Equal(epsilons.Distinct().Order(), epsilons);
    }

    // A site's log of sent messages only grows, and its new lines have the released fields.
    private static void AssertContinued(string[] released, string[] lines)
    {
        Assert.Equal(released, lines.Take(released.Length));
        string[] added = lines[released.Length..];
        Assert.NotEmpty(added);
        var first = new RecordedCommand("device", Same: "", "sent.jsonl", Exit: 0, JsonElement.Parse(released[0]));
        Assert.Empty(added.SelectMany(first.Differences));
    }

    // The device trains on its stored records only, so the coordinator's losses show that they were all read.
    private static async Task EdgeDeviceResumesAsync(ReleaseScenario scenario, RecordedCommand command, string address)
    {
        using var device = new EdgeClient(new FederatedClientOptions
        {
            Server = new Uri(address),
            ServerCertificate = scenario.PathOf("server/server.crt"),
            TokenFile = scenario.PathOf("server/enrolment.token"),
            StateDirectory = scenario.PathOf(command.Command),
            MaxBytesPerDay = 50 << 20,
        });
        int rounds = await device.RunAsync(TestContext.Current.CancellationToken).WaitAsync(TimeSpan.FromMinutes(3));
        command.AssertMatches(JsonSerializer.Serialize(new { client = device.Client, rounds }));
    }

    private static async Task OperatorRoutesAnswerAsync(ReleaseScenario scenario, string address)
    {
        CancellationToken token = TestContext.Current.CancellationToken;
        using JsonDocument access = JsonDocument.Parse(await File.ReadAllBytesAsync(scenario.PathOf("server/operator.json"), token));
        string pinned = await File.ReadAllTextAsync(scenario.PathOf("server/server.crt"), token);
        using var client = new HttpClient(new HttpClientHandler
        {
            UseProxy = false,
            ServerCertificateCustomValidationCallback = (_, presented, _, _) => presented?.ExportCertificatePem() == pinned,
        })
        {
            BaseAddress = new Uri(address),
            DefaultRequestVersion = HttpVersion.Version20,
        };
        client.DefaultRequestHeaders.Authorization = new AuthenticationHeaderValue(
            "Bearer", access.RootElement.GetProperty("Key").GetString());
        foreach (RecordedCommand route in scenario.For("operator-route"))
        {
            route.AssertMatches(await client.GetStringAsync(new Uri(route.Command, UriKind.Relative), token));
        }

        // No device has this number, so none is revoked.
        using HttpResponseMessage revoked = await client.DeleteAsync(new Uri("devices/99", UriKind.Relative), token);
        Assert.Equal("false", await revoked.Content.ReadAsStringAsync(token));
    }

    private static SkeinProcess Start(ReleaseScenario scenario, RecordedCommand command, params string[] more) =>
        SkeinProcess.StartIn(scenario.Folder, SkeinProcess.Command[0], [], [.. SkeinProcess.Command[1..], .. command.Arguments(), .. more]);

    private static async Task MatchesAsync(RecordedCommand command, SkeinProcess process)
    {
        int code = await process.ExitAsync();
        string json = process.Output.LastOrDefault("");
        // A replay fails unless it has the run's bits, which another processor does not give. Its losses must match all the same.
        bool roundsOtherwise = command.Command.StartsWith("replay ", StringComparison.Ordinal)
            && !json.Contains($"{command.Output.GetProperty("parameter_checksum")}", StringComparison.Ordinal);
        int expected = roundsOtherwise ? 1 : command.Exit;
        Assert.True(code == expected, $"{command.Command} ended with {code}: {string.Join('\n', process.Errors)}");
        command.AssertMatches(json);
    }
}
