using System.Text.Json;
using Skein.Core.Numerics;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Schemas;
using Skein.Edge;
using Skein.Export;
using Skein.Jobs.Federated;
using Skein.Jobs.Federated.Tasks;
using Skein.TestKit;
using Skein.Workloads;
using Skein.Workloads.Migrations;

namespace Skein.Cli.Tests;

/// <summary>Federations on patients of whom nine in ten are ill exactly if one of their cells is filled.</summary>
[Trait("Tier", "Full")]
public sealed class EmptyCellTests : IDisposable
{
    private static readonly DataSchema Schema = new()
    {
        Target = new("ill", ColumnType.Category) { Values = ["no", "yes"] },
        Columns =
        [
            new("lab", ColumnType.Number) { Minimum = 0, Maximum = 1 }, new("ward", ColumnType.Category) { Values = ["east", "west"] },
            new("smokes", ColumnType.Boolean), new("site", ColumnType.Category) { Values = ["a"] },
        ],
    };

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Theory]
    [InlineData("lab", "linear", true, null)]
    [InlineData("ward", "linear", false, null)]
    [InlineData("ward", "linear", true, "patient", Traits = ["Duration", "Long"])]
    [InlineData("ward", "linear", false, "patient", Traits = ["Duration", "Long"])]
    [InlineData("lab", "trees", false, null, Traits = ["Duration", "Long"])]
    [InlineData("ward", "trees", false, null, Traits = ["Duration", "Long"])]
    public async Task A_model_learns_from_empty_cells_and_expects_them(string telling, string model, bool isPrivate, string? group)
    {
        SimulationJob job = Simulate(telling) with { Model = model, GroupColumn = group };
        job = model == "trees" ? job with { Trees = 5 } : job with { Rounds = 3 };
        if (isPrivate) job = job with { Privacy = PatientTable.Privacy with { DeviceSamples = 300, NoiseSeed = 1 } };

        string run = (await job.RunAsync()).Summary.RunDirectory;
        (_, string[] output, string[] errors) = await InProcess.RunAsync("evaluate", run, job.TestData!, "--json");

        Assert.Equal(0.9, JsonElement.Parse(output[^1]).GetProperty("metrics").GetProperty("auc").GetDouble(), 0.05);
        Assert.DoesNotContain("unlike the training data", string.Join(' ', errors));
        Assert.Equal([telling == "ward" || isPrivate, isPrivate], ListCategories(run).Select(static one => one.IdOf(null) > 0));
    }

    [Fact]
    public async Task A_released_run_keeps_its_features()
    {
        SimulationJob job = Simulate("ward") with { Model = "linear", Rounds = 1 };
        job = job with { Spec = job.Spec with { Resolved = EarlierPlans.Unrecorded } };

        string run = (await job.RunAsync()).Summary.RunDirectory;

        Assert.Equal(["east", "west"], ListCategories(run)[0].Values);
    }

    [Fact]
    [Trait("Duration", "Long")]
    [Trait("Platform", "x64")]
    public async Task Sites_and_edge_devices_report_empty_categories_and_are_told_what_the_schema_forbids()
    {
        DataSchema strict = Schema with { Columns = [Schema.Columns[0] with { MayBeEmpty = false }, .. Schema.Columns.Skip(1)] };
        Task<FederatedResult> server = await federation.StartAsync(new()
        {
            Schema = strict,
            Model = "linear",
            Rounds = 1,
            MinimumClients = 3,
            Privacy = new() { SecureAggregation = true },
            CreateTrainingPackage = TrainingGraph.CreatePackage,
        });
        string withoutWards = Write("ward", 0, 100);
        File.AppendAllLines(withoutWards, ["p,NA,east,true,a,no", "p,,east,true,a,no"]);
        var log = new RecordingLogger();
        using var edge = new EdgeClient(federation.Device("edge", "").Options with { Logger = log }, new() { Data = withoutWards });
        Task running = edge.RunAsync();
        DeviceResult[] sites = await federation.AwaitDevicesAsync(
            (federation.Device("gaps", Write("lab", 100, 100)) with { Schema = strict }).RunAsync(),
            federation.Device("other", Write("lab", 200, 100)).RunAsync());
        await running;
        string run = (await server).Summary.RunDirectory;

        Assert.Contains(sites[0].Notices, static notice => notice.Code == "site-difference" && notice.Text.Contains("never empty"));
        Assert.Contains(log.Warnings, static line => line.StartsWith("'lab' has 2 empty cells", StringComparison.Ordinal));
        Assert.Equal([true, false], ListCategories(run).Select(static one => one.IdOf(null) > 0));
        Assert.False(ReadColumns(run).OfType<NumberEncoder>().Single().FlagsMissing);
    }

    [Fact]
    public void A_draft_names_the_columns_with_empty_cells_and_sites_of_any_release_can_read_the_published_schema()
    {
        DataSchema draft = SchemaFiles.Draft(new() { Target = "ill", Ignore = ["patient"] }, Write("lab", 0, 100));

        DataSchema read = DataSchema.Parse(draft.ToJson(), "the draft");

        Assert.Equal(["lab", "smokes"], read.Columns.Where(static one => one.MayBeEmpty is not null).Select(static one => one.Name));
        Assert.DoesNotContain(read.Columns, static column => column.MayBeEmpty == false);
        Assert.DoesNotContain("may_be_empty", SchemaFederation.Of(new SimulationJob { Schema = read }).Description);
    }

    private static IReadOnlyList<ColumnEncoder> ReadColumns(string run) =>
        TablePreprocessor.FromJson(ModelFolder.Describe(run).Preprocessing!).Columns;

    private static CategoryEncoder[] ListCategories(string run) => [.. ReadColumns(run).OfType<CategoryEncoder>()];

    private SimulationJob Simulate(string telling) => new()
    {
        Schema = Schema,
        Data = Write(telling, 0, 600),
        TestData = Write(telling, 1000, 600),
        Clients = 2,
        Workers = 1,
        RunDirectory = federation.PathOf("run"),
    };

    // Each patient has two rows.
    private string Write(string telling, int first, int count)
    {
        IEnumerable<string> rows = Enumerable.Range(first, count).Select(Generate);
        return TaskSamples.Lines(federation.PathOf(""), $"{telling}-{first}.csv", rows.Prepend("patient,lab,ward,smokes,site,ill"));

        string Generate(int row)
        {
            var random = new SplitMix64(row, stream: 0);
            bool isIll = random.NextDouble() < 0.5;
            bool isFilled = random.NextDouble() < (isIll ? 0.9 : 0.1);
            string lab = isFilled || telling != "lab" ? FormattableString.Invariant($"{random.NextDouble():F3}") : "";
            string ward = isFilled || telling != "ward" ? Schema.Columns[1].Values[random.Next(2)] : "";
            string smokes = ((string[])["true", "false", ""])[random.Next(3)];
            return $"p{row / 2},{lab},{ward},{smokes},a,{(isIll ? "yes" : "no")}";
        }
    }
}
