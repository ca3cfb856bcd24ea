using Skein.Edge;
using Skein.Export;
using Skein.Federated;
using Skein.Federated.Devices;
using Skein.Federated.Privacy;

namespace Skein.Cli.Tests.Neighbours;

/// <summary>The sites that cannot tell from a schema and their options that single rows are protected.</summary>
[Trait("Tier", "Full")]
public sealed class PrivateSiteTests : IDisposable
{
    private static readonly CoordinatorJob Job = new()
    {
        Rounds = 1,
        MinimumClients = 1,
        Privacy = new() { Scope = PrivacyScope.Samples, NoiseMultiplier = 1, DeviceSamples = 8 },
    };

    private static readonly DecidingRow Comma = DecidingRow.All["decimal comma"];

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    public async Task A_workloads_site_trains_only_once_its_notation_is_declared()
    {
        string header = string.Concat(Enumerable.Range(0, 64).Select(static pixel => $"p{pixel};")) + "label";
        string row = string.Concat(Enumerable.Repeat("0,5;", 64)) + "1";
        Task<FederatedResult> server = await federation.StartAsync(Job);
        DeviceJob site = federation.Device("site", TaskSamples.Lines(federation.PathOf(""), "digits.csv", [header, row]));

        var error = await Assert.ThrowsAsync<UsageException>(() => site.RunAsync());
        DeviceResult declared = await (site with { TableOptions = new() { DecimalMark = ',' } }).RunAsync();

        Assert.Contains("'0,5' is not declared", error.Message);
        Assert.Equal((await server).Summary.ParameterChecksum, declared.ParameterChecksum);
    }

    [Fact]
    public async Task A_stored_budget_protects_rows_whatever_the_coordinator_announces()
    {
        await federation.StartAsync(Job with { Schema = Comma.Schema, Privacy = new() });
        DeviceJob site = federation.Device("site", Comma.Write(federation.PathOf("amounts.csv"), hasOddRow: true));
        new DeviceClient(site.Options with { Policy = new() { MaximumEpsilon = 3 } }).Dispose();

        var error = await Assert.ThrowsAsync<UsageException>(() => site.RunAsync());

        Assert.Contains("'999,50' is not declared", error.Message);
    }

    [Fact]
    public async Task An_edge_device_refuses_before_it_sends_statistics()
    {
        var bounded = Comma.Schema with { Columns = [Comma.Schema.Columns[0] with { Minimum = 0, Maximum = 1e4 }] };
        await federation.StartAsync(Job with { Schema = bounded, CreateTrainingPackage = TrainingGraph.CreatePackage });
        string data = Comma.Write(federation.PathOf("amounts.csv"), hasOddRow: true);
        using var device = new EdgeClient(federation.Device("edge", data).Options, new() { Data = data });

        var error = await Assert.ThrowsAsync<FederatedException>(() => device.RunAsync());

        Assert.Contains("sample-level privacy", error.Message);
        Assert.DoesNotContain("statistics", File.ReadAllText(federation.PathOf("edge-state/sent.jsonl")));
    }
}
