using System.Text.Json;
using Skein.Data;
using Skein.Data.Schemas;
using Skein.Edge;
using Skein.Federated.Devices.Statistics;
using Skein.Federated.Server;
using Skein.Workloads.Tables;

namespace Skein.Export.Tests.Edge;

/// <summary>A device whose file does not fit a table federation fails alone.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class BadFileTests : IDisposable
{
    private static readonly DataSchema Schema = new()
    {
        Target = new("fraud", ColumnType.Category) { Values = ["no", "yes"] },
        Columns =
        [
            new("claim", ColumnType.Identifier), new("age", ColumnType.Number), new("make", ColumnType.Category),
            new("insured", ColumnType.Boolean),
        ],
    };

    private readonly EdgeFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    public async Task File_that_does_not_fit_the_schema_is_refused_before_the_device_enrols()
    {
        await using FederatedServer server = await StartAsync(JsonSerializer.Serialize(new { schema = Schema.ToJson() }));
        (string Content, string Column)[] files =
        [
            ("fraud,make,insured\nno,Ford,true", "'age'"), ("fraud,make,age,insured\nno,Ford,old,true", "'age'"),
            ("fraud,make,age\nno,Ford,3", "'insured'"), ("make,age,insured\nFord,3,true", "'fraud'"),
            ("fraud,make,age,insured\nno,Ford,3,true\nmaybe,Ford,3,true", "line 3, column 'fraud'"),
        ];
        string path = federation.PathOf("bad.csv");
        EdgeOptions[] uses = [new() { Data = path }, new() { Data = federation.FileOf(1), TestData = path }];
        foreach ((string content, string column) in files)
        {
            await File.WriteAllTextAsync(path, content);
            foreach (EdgeOptions options in uses)
            {
                using var device = new EdgeClient(federation.Connection(server, 1), options);
                Assert.Contains(column, (await Assert.ThrowsAsync<InvalidDataException>(() => device.RunAsync())).Message);
                Assert.Null(device.Client);
            }
        }

        await AssertFinishesAsync(server);
    }

    [Fact]
    public async Task Statistics_do_not_wait_for_a_device_that_failed_on_its_file()
    {
        await using FederatedServer server = await StartAsync(description: "no schema");
        await File.WriteAllTextAsync(federation.PathOf("bad.csv"), "fraud,make,insured\nno,Ford,true");
        using var device = new EdgeClient(federation.Connection(server, 1), new() { Data = federation.PathOf("bad.csv") });

        await Assert.ThrowsAsync<InvalidDataException>(() => device.RunAsync());

        await AssertFinishesAsync(server);
    }

    // The round time of ten minutes exceeds the test's timeout.
    private Task<FederatedServer> StartAsync(string description) => FederatedServer.StartWithStatisticsAsync(
        new(new StatisticsPlan([new("age")], [new("make", [])]), static _ => (EdgeFederation.CreateModel(), "")), TableModels.Loss,
        federation.Options(clients: 1) with { Rounds = 1, Description = description, Logger = federation });

    private async Task AssertFinishesAsync(FederatedServer server)
    {
        Task<int> accepted = federation.RunEdgeAsync(federation.Connection(server, 0));
        await EdgeFederation.FinishAsync(server);
        Assert.Equal(1, await accepted);
        Assert.Empty(federation.Errors);
    }
}
