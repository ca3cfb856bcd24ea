using System.Globalization;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Schemas;
using Skein.Edge;
using Skein.Export;
using Skein.Federated;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary>Edge devices in the federations that the command coordinates.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class FederatedEdgeTests : IDisposable
{
    private const string Schema = """
        {
          "format": "skein-schema", "version": 1,
          "target": { "name": "price" },
          "columns": [
            { "name": "size", "type": "number" }, { "name": "town", "type": "category" }, { "name": "sold", "type": "datetime" },
            { "name": "place", "type": "vector", "length": 2 }
          ]
        }
        """;

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    public async Task An_edge_device_joins_the_statistics_and_the_rounds_of_a_schema()
    {
        Task<FederatedResult> server = await StartAsync(Schema, clients: 3);
        string[] files = [Write("east", 0), Write("north", 20), Write("south", 40)];

        // Beside test data, such small devices train on all of their rows.
        string test = Write("west", 60);
        using var edge = new EdgeClient(federation.Device("edge", files[0]).Options, new() { Data = files[0], TestData = test });
        IEnumerable<DeviceJob> others = files[1..].Select((file, at) => federation.Device($"d{at}", file) with { TestData = test });
        Task[] devices = [edge.RunAsync(), .. others.Select(static device => device.RunAsync())];
        await foreach (Task device in Task.WhenEach([.. devices, server])) await device;

        // The sizes are 0 to 59, and the days are 1 to 20 January on each device.
        string run = (await server).Summary.RunDirectory;
        IReadOnlyList<ColumnEncoder> columns = TablePreprocessor.FromJson(ModelFolder.Describe(run).Preprocessing!).Columns;
        Assert.Equal(29.5f, ((NumberEncoder)columns[0]).Center);
        Assert.Equal(["east", "north", "south"], ((CategoryEncoder)columns[1]).Values);
        Assert.Equal(1704067200 + (9.5 * 86400), (((DateTimeEncoder)columns[2]).Start + ((DateTimeEncoder)columns[2]).End) / 2, 60.0);
        Assert.Equal([1, 29.5f], ((VectorEncoder)columns[3]).Centers);

        string scores = federation.PathOf("scores.csv");
        Assert.Equal(0, (await InProcess.RunAsync("predict", run, files[0], "--output", scores)).ExitCode);
        using var predictor = EdgePredictor.Open(edge.ModelPath);
        Prediction first = predictor.Predict(new Dictionary<string, object?>
        {
            ["size"] = 0,
            ["town"] = "east",
            ["sold"] = new DateOnly(2024, 1, 1),
            ["place"] = (int[])[1, 0],
        });
        Assert.Equal(double.Parse(File.ReadLines(scores).ElementAt(1), CultureInfo.InvariantCulture), first.Value!.Value, 1e-2);
    }

    [Fact]
    public async Task An_edge_device_learns_a_skewed_amount_beside_an_extreme_value()
    {
        const string Amounts = """
            { "format": "skein-schema", "version": 1, "target": { "name": "price" }, "columns": [{ "name": "size", "type": "number" }] }
            """;
        Task<FederatedResult> server = await StartAsync(Amounts, clients: 1);
        IEnumerable<long> sizes = Enumerable.Range(0, 600).Select(static row => (long)(100 * Math.Exp(row / 100.0)));
        string file = federation.PathOf("amounts.csv");
        await File.WriteAllLinesAsync(file, ["size,price", .. sizes.Select(static size => $"{size},{2 * size}"), "30000,999999999"]);
        using var edge = new EdgeClient(federation.Device("edge", file).Options, new() { Data = file });

        await foreach (Task party in Task.WhenEach((Task)edge.RunAsync(), server)) await party;

        Assert.True(ModelFolder.Describe((await server).Summary.RunDirectory).ReadTarget().IsSkewed);
        using var predictor = EdgePredictor.Open(edge.ModelPath);
        Assert.InRange(predictor.Predict(new Dictionary<string, object?> { ["size"] = 1000 }).Value!.Value, 1400, 2800);
    }

    [Fact]
    public async Task A_text_column_is_refused_before_the_device_sends_statistics()
    {
        Task<FederatedResult> server = await StartAsync(Schema.Replace("category", "text", StringComparison.Ordinal), clients: 1);
        string file = Write("east", 0);
        using var edge = new EdgeClient(federation.Device("edge", file).Options, new() { Data = file });

        FederatedException error = await Assert.ThrowsAsync<FederatedException>(() => edge.RunAsync().WaitAsync(JobFederation.Timeout));

        Assert.Contains("'town'", error.Message, StringComparison.Ordinal);
        await Task.WhenAll(federation.Device("b", file).RunAsync(), server).WaitAsync(JobFederation.Timeout);
    }

    private Task<Task<FederatedResult>> StartAsync(string schema, int clients) => federation.StartAsync(new CoordinatorJob
    {
        Schema = DataSchema.Parse(schema, "schema"),
        Rounds = 2,
        MinimumClients = clients,
        Privacy = new() { SecureAggregation = clients > 2 },
        CreateTrainingPackage = TrainingGraph.CreatePackage,
    });

    private string Write(string town, int first)
    {
        string path = federation.PathOf($"{town}.csv");
        IEnumerable<string> rows = Enumerable.Range(first, 20)
            .Select(row => $"{row},{town},2024-01-{(row % 20) + 1:00},\"[1, {row}]\",{100 + (3 * row)}");
        File.WriteAllLines(path, ["size,town,sold,place,price", .. rows]);
        return path;
    }
}
