using System.Text;
using System.Text.Json;
using Skein.Core.Notices;
using Skein.Data.Schemas;
using Skein.Edge;
using Skein.Export;
using Skein.Federated;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Statistics;
using Skein.Federated.Server;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Tasks;
using Skein.Preprocessing.Schemas;
using Skein.Training.Data;
using TorchSharp;
using static Skein.Cli.Tests.HospitalFederation;

namespace Skein.Cli.Tests;

/// <summary>The accepted schema and the record of messages, on devices in C#.</summary>
public sealed class DeviceSchemaTests : IDisposable
{
    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    public void A_schema_that_a_person_has_edited_means_the_same_to_a_device()
    {
        const string Edited = """
            {
              "Format": "skein-schema", // agreed in May
              "target": { "name": "y", "labels": [0, 1] }, "MIN_COUNT": "7",
              "columns": [{ "name": "note", "type": "Text" }, { "name": "x", "type": "number", "length": 3 }, ]
            }
            """;
        var edited = SchemaTerms.Parse(Edited, "edited");
        var canonical = SchemaTerms.Parse(DataSchema.Parse(Edited, "edited").ToJson(), "canonical");

        Assert.Equal((null, null), (edited.FindExcess(canonical), canonical.FindExcess(edited)));
        Assert.Throws<InvalidDataException>(() => SchemaTerms.Parse(Edited.Replace("MIN_COUNT", "min_cuont"), "edited"));
    }

    [Theory]
    [InlineData("utf-8")]
    [InlineData("utf-16")]
    public void A_device_reads_its_schema_in_the_encodings_of_the_command(string encoding)
    {
        const string Text = """{ "format": "skein-schema", "columns": [{ "name": "Größe", "type": "number" }] }""";
        File.WriteAllText(federation.PathOf("accepted.json"), Text, Encoding.GetEncoding(encoding));

        var accepted = new JobSchema(federation.PathOf("accepted.json"));

        accepted.CheckColumn("Größe");
        Assert.Throws<FederatedException>(() => accepted.CheckColumn("Grosse"));
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    public async Task Devices_refuse_a_job_beyond_their_schema_and_record_what_they_send()
    {
        Task server = await federation.StartAsync(JobOf("linear", 1) with { CreateTrainingPackage = TrainingGraph.CreatePackage });
        DeviceJob site = federation.Site("site", ListVisits(0, 10));
        FederatedClientOptions narrow = Accept(site.Options, Schema with { Columns = [Schema.Columns[0]] });
        using var samples = new InMemoryDataset(torch.ones(1, 1), torch.ones(1, 1));
        using var client = new FederatedClient(torch.nn.Linear(1, 1), static (output, _) => output, samples, narrow);

        await AssertRefusedAsync("'ward'", () => client.RunAsync());
        await AssertRefusedAsync("'ward'", () => RunEdgeAsync(narrow, site.Data!));
        Assert.Equal(["describe", "describe"], ReadKinds());
        Assert.False(File.Exists(federation.PathOf("site-state/member")));

        Task edge = RunEdgeAsync(Accept(site.Options, Schema), site.Data!);
        await Task.WhenAll(edge, server);
        Assert.Equal(2, ReadKinds().Count(static kind => kind == "update"));
        Assert.Contains("statistics", ReadKinds());

        // The command's site is enrolled by now.
        int lines = ReadKinds().Length;
        server = await federation.StartAsync(JobOf("linear", 1) with { NewRun = true });
        DeviceJob strict = federation.Device("site", site.Data!) with { Schema = Schema with { MinimumCount = 6 } };
        await Assert.ThrowsAsync<UsageException>(() => strict.RunAsync());
        Assert.Equal(["describe"], ReadKinds()[lines..]);
        await federation.StopAsync(server);
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    public async Task An_edge_device_answers_no_query_about_a_column_that_the_published_schema_lacks()
    {
        var options = new FederatedServerOptions
        {
            Rounds = 1,
            MinimumClients = 1,
            State = federation.PathOf("state"),
            Listen = new(System.Net.IPAddress.Loopback, 0),
            Description = SchemaFederation.Of(JobOf("linear", 1)).Description,
            CreateTrainingPackage = static _ => [],
        };
        var preparation = new FederatedPreparation(new([], [new CategoryPlan("street", [])]), static _ => (torch.nn.Linear(1, 1), ""));
        await using FederatedServer server = await FederatedServer.StartWithStatisticsAsync(preparation, static (x, _) => x, options);
        DeviceJob site = federation.Site("site", ListVisits(0, 10));

        FederatedClientOptions pinned = Accept(site.Options with { Server = new($"https://{server.Endpoint}") }, Schema);
        await AssertRefusedAsync("'street'", () => RunEdgeAsync(pinned, site.Data!));

        Assert.DoesNotContain("statistics", ReadKinds());
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task No_advice_names_what_a_federation_lacks()
    {
        string notes = TaskSamples.Lines(federation.PathOf(""), "notes.txt", ["a few words", "and some more"]);
        DeviceJob site = federation.Site("site", ListVisits(0, 10)) with { GroupColumn = "patient" };

        (_, _, string[] errors) = await InProcess.RunAsync("federated", "simulate", notes);
        NoticeLog.Begin();
        SiteSplit.Read(site, SchemaFederation.Of(JobOf("linear", 1)), OwnFiles.Find(site.Data!, null));

        Assert.DoesNotContain("--task", Assert.Single(errors));
        Assert.DoesNotContain("--folds", Assert.Single(NoticeLog.All, static notice => notice.Code == "few-held-out").Text);
    }

    private static async Task RunEdgeAsync(FederatedClientOptions options, string data)
    {
        using var edge = new EdgeClient(options, new() { Data = data });
        await edge.RunAsync().WaitAsync(JobFederation.Timeout);
    }

    private static async Task AssertRefusedAsync(string column, Func<Task> run) =>
        Assert.Contains($"reads the column {column}", (await Assert.ThrowsAsync<FederatedException>(run)).Message);

    private FederatedClientOptions Accept(FederatedClientOptions options, DataSchema schema)
    {
        schema.Save(federation.PathOf("accepted.json"));
        return options with { Schema = federation.PathOf("accepted.json") };
    }

    private string[] ReadKinds() =>
    [
        .. File.ReadLines(federation.PathOf("site-state/sent.jsonl"))
            .Select(static line => JsonElement.Parse(line).GetProperty("kind").GetString()!),
    ];
}
