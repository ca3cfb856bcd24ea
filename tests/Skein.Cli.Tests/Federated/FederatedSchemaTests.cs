using System.Text;
using System.Text.Json.Nodes;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Schemas;
using Skein.Federated.Privacy;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Tasks;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary>Federations on the partners' own tables, from the schema to the devices' predictions.</summary>
public sealed class FederatedSchemaTests : IDisposable
{
    private const string Schema = """
        {
          "format": "skein-schema", "version": 1, // a comment
          "target": { "name": "Sick", "labels": ["no", "yes"] },
          "columns": [
            { "name": "blood sugar", "type": "number", "min": 0, "max": 400 },
            { "name": "ward", "type": "category", "values": ["north"] },
            { "name": "id", "type": "identifier" },
          ]
        }
        """;

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    public async Task A_drafted_schema_discloses_no_rare_category_or_extreme_value()
    {
        string data = Write("a.csv", [.. Rows(0, 200, "north"), "999,12345.678,isolation,yes"]), file = federation.PathOf("schema.json");
        Assert.Equal(0, (await InProcess.RunAsync("data", "inspect", data, "--target", "sick", "--write-schema", file)).ExitCode);

        DataSchema schema = DataSchema.Load(file);
        Assert.Equal(["no", "yes"], schema.Target.Values);
        Assert.Equal(
            [("blood sugar", 100, 150, ""), ("ward", null, null, "north")],
            schema.Inputs.Select(static column => (column.Name, column.Minimum, column.Maximum, string.Concat(column.Values))));
        Assert.Equal(await File.ReadAllTextAsync(file), schema.ToJson());
        await InProcess.RefusesAsync("… is not a schema…", "data", "inspect", data, "--target", "sick", "--write-schema", data);
    }

    [Fact]
    public async Task A_federated_model_flags_missing_dates_and_remembers_their_order()
    {
        IEnumerable<string> rows = Enumerable.Range(0, 60).Select(static row => row % 5 == 0 ? ",yes" : $"{(row % 28) + 1}/03/2024,no");
        string data = Write("a.csv", [.. rows], "seen,sick"), run = federation.PathOf("run"), output = federation.PathOf("out.csv");
        string[] simulate = ["federated", "simulate", data, "--target", "sick", "--clients", "2", "--rounds", "1", "--run-dir", run];
        Assert.Equal(0, (await InProcess.RunAsync(simulate)).ExitCode);

        var dates = (DateTimeEncoder)TablePreprocessor.FromJson(ModelFolder.Describe(run).Preprocessing!).Columns.Single();
        Assert.Equal((true, true), (dates.FlagsMissing, dates.DayFirst));
        Assert.Equal(0, (await InProcess.RunAsync("predict", run, Write("b.csv", ["01/03/2024"], "seen"), "--output", output)).ExitCode);
    }

    [Theory]
    [InlineData("\"version\": 1", "\"version\": 2", "version 2")]
    [InlineData("\"max\"", "\"maximum\"", "blood sugar")]
    [InlineData("\"values\"", "\"value\"", "'value'")]
    [InlineData("\"max\": 400", "\"max\": \"4,00\"", "4,00")]
    [InlineData("\"category\"", "\"categorical\"", "categorical")]
    [InlineData("\"id\"", "\"Sick\"", "twice")]
    [InlineData("\"no\", ", "", "labels")]
    [InlineData("\"columns\": [", "\"columns\" [", "line 4")]
    public void An_invalid_schema_is_refused_with_its_cause(string text, string replacement, string cause)
    {
        string file = federation.PathOf("schema.json");
        File.WriteAllText(file, Schema.Replace(text, replacement, StringComparison.Ordinal), Encoding.Unicode);
        Assert.Contains(cause, Assert.Throws<InvalidDataException>(() => DataSchema.Load(file)).Message, StringComparison.Ordinal);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Devices_with_different_files_get_the_pooled_preprocessing_and_a_model_that_predicts()
    {
        Task<FederatedResult> server = await federation.StartAsync(new CoordinatorJob
        {
            Schema = DataSchema.Parse(Schema, "schema"),
            Rounds = 6,
            MinimumClients = 3,
            Privacy = new() { SecureAggregation = true },
        });
        string[] files =
        [
            Write("a.csv", Rows(0, 100, "north")), Write("b.csv", [.. Rows(100, 49, "south"), "0,149,isolation,yes"]),
            federation.PathOf("c.csv"),
        ];
        await File.WriteAllLinesAsync(
            files[2],
            ["SICK;Ward;extra;Blood_Sugar",
                .. Rows(150, 50, "east").Select(static row => row.Split(',')).Select(static c => $"{c[3]};{c[2]};x;{c[1]},0")],
            Encoding.Unicode);

        Write("bad.csv", [.. Rows(0, 3, "north"), "3,120,north,maybe"]);
        Write("short.csv", ["1,2,yes"], "id,blood sugar,sick");
        Assert.Matches("bad.csv, line 5.*'Sick'.*'maybe'", await RefusalAsync("bad.csv"));
        Assert.Matches("short.csv.*'ward'", await RefusalAsync("short.csv"));
        Assert.Empty(Directory.GetDirectories(federation.PathOf(""), "refused-*"));

        DeviceResult[] devices = await federation.AwaitDevicesAsync(
            files.Select((file, index) => federation.Device($"d{index}", file).RunAsync()));
        string run = (await server).Summary.RunDirectory;
        string description = await File.ReadAllTextAsync(Path.Combine(run, "model", "model.json"));
        Assert.All(devices, device => Assert.Equal(description, File.ReadAllText(Path.Combine(device.ModelDirectory, "model.json"))));

        var task = SchemaFederation.Of(new CoordinatorJob { Schema = DataSchema.Parse(Schema, "schema") });
        double[] trained =
        [
            .. from file in files
               from row in SiteSplit.Read(federation.Device("any", file), task, new(file, null)).Train.Rows
               select 100.0 + (row % 50),
        ];
        double mean = trained.Average(), deviation = Math.Sqrt(trained.Average(value => Math.Pow(value - mean, 2)));
        var preprocessor = TablePreprocessor.FromJson(ModelFolder.Describe(run).Preprocessing!);
        Assert.Equal(((float)mean, (float)deviation), preprocessor.Columns[0] is NumberEncoder sugar
            ? (sugar.Center, sugar.Spread)
            : default);
        Assert.Equal(["east", "north", "south"], ((CategoryEncoder)preprocessor.Columns[1]).Values);
        (int code, string[] output, _) = await InProcess.RunAsync("evaluate", devices[2].RunDirectory, files[2], "--json");
        Assert.Equal(0, code);
        Assert.InRange((double)JsonNode.Parse(output[^1])!["metrics"]!["accuracy"]!, 0.85, 1);

        async Task<string> RefusalAsync(string file) =>
            (await Assert.ThrowsAsync<UsageException>(() => federation.Device("refused", federation.PathOf(file)).RunAsync())).Message;
    }

    [Fact]
    public async Task A_simulation_splits_by_a_column_and_is_repeated_from_its_job()
    {
        string data = Write("all.csv", [.. Rows(0, 100, "north"), .. Rows(100, 50, "south")]), run = federation.PathOf("run");
        (int code, _, string[] errors) = await InProcess.RunAsync(
            "federated", "simulate", data, "--target", "blood sugar", "--task", "regression", "--ignore", "id", "--partition",
            "column:ward", "--rounds", "2", "--workers", "1", "--run-dir", run);
        Assert.True(code == 0, string.Join('\n', errors));
        TrainSummary summary = TrainSummary.Read(run)!;
        Assert.Equal((2, 30, "regression"), (summary.Clients, summary.TestRows, summary.Task));

        await InProcess.RunAsync("train", "--config", Path.Combine(run, "job.json"), "--run-dir", federation.PathOf("again"));
        Assert.Equal(summary.ParameterChecksum, JobFederation.ChecksumOf(federation.PathOf("again")));
    }

    [Fact]
    public async Task A_private_simulation_pays_for_its_statistics_and_needs_a_public_schema_and_test_data()
    {
        string data = Write("all.csv", Rows(0, 200, "north"));
        var job = new SimulationJob
        {
            Data = data,
            Schema = DataSchema.Parse(Schema, "schema"),
            Clients = 2,
            Rounds = 2,
            Workers = 1,
            Privacy = new() { Scope = PrivacyScope.Updates, TargetEpsilon = 3 },
            RunDirectory = federation.PathOf("run"),
        };
        await Assert.ThrowsAsync<UsageException>(() => job.RunAsync());
        await InProcess.RefusesAsync("…--schema…", "federated", "simulate", data, "--target", "sick", "--target-epsilon", "3");
        job = job with { TestData = data };
        DataSchema unbounded = job.Schema with { Columns = [new("blood sugar", ColumnType.Number)] };
        await Assert.ThrowsAsync<UsageException>(() => (job with { Schema = unbounded }).RunAsync());
        Assert.False(Directory.Exists(job.RunDirectory));

        Assert.InRange((await job.RunAsync()).Summary.Epsilon!.Value, 2.99, 3);
        Assert.NotNull(
            JsonNode.Parse(File.ReadLines(federation.PathOf("run/ledger.jsonl")).First())!["privacy"]!["statistics_noise_multiplier"]);
        Assert.Equal(0, (await InProcess.RunAsync("federated", "audit", job.RunDirectory)).ExitCode);
        Assert.NotEqual(
            124.5f, ((NumberEncoder)TablePreprocessor.FromJson(ModelFolder.Describe(job.RunDirectory).Preprocessing!).Columns[0]).Center);
    }

    // Blood sugar cycles through 100 … 149, and the upper half is sick.
    private static string[] Rows(int first, int count, string ward) =>
        [.. Enumerable.Range(first, count).Select(row => $"{row},{100 + (row % 50)},{ward},{(row % 50 < 25 ? "no" : "yes")}")];

    private string Write(string name, string[] rows, string header = "id,blood sugar,ward,sick")
    {
        File.WriteAllLines(federation.PathOf(name), [header, .. rows]);
        return federation.PathOf(name);
    }
}
