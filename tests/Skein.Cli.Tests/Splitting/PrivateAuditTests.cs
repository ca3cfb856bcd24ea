using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data;
using Skein.Data.Schemas;
using Skein.Federated.Privacy;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trained;

namespace Skein.Cli.Tests.Splitting;

/// <summary>The audit of a private simulation, whose findings count private samples.</summary>
public sealed class PrivateAuditTests : IDisposable
{
    private const string ExactFigures = "outside-guarantee.jsonl";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-private-audit-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(false)]
    [InlineData(true)]
    public async Task An_overlap_is_found_and_changes_nothing_that_is_published(bool areImages)
    {
        (string apart, _) = await SimulateAsync(areImages, firstTrained: 100);
        (string overlapping, string errors) = await SimulateAsync(areImages, firstTrained: 7);

        Assert.Contains("7 of 14 held-out", errors, StringComparison.Ordinal);
        Assert.NotNull(ReadLast(overlapping, ExactFigures)["unseen_test_metrics"]);
        Assert.Null(ReadLast(apart, ExactFigures)["unseen_test_metrics"]);
        Assert.Equal(ListPublishedFields(apart), ListPublishedFields(overlapping));
        Assert.True(JsonNode.DeepEquals(ReadLast(apart, "summary.json")["notices"], ReadLast(overlapping, "summary.json")["notices"]));
        Assert.Equal([ExactFigures], ListFilesWith(overlapping, "duplicate-leakage"));
        Assert.Equal([ExactFigures], ListFilesWith(overlapping, "7 of 14"));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task The_published_intervals_follow_the_groups_of_the_test_data()
    {
        double[] once = await FindIntervalAsync(visits: 1);
        double[] repeated = await FindIntervalAsync(visits: 16);

        // Equal visits of a patient add no information. As independent rows, they would shrink the interval to a quarter.
        Assert.Equal(once[0], repeated[0], 1e-4);
        Assert.Equal(once[1], repeated[1], 1e-4);
    }

    private static JsonObject ReadLast(string run, string file) =>
        JsonNode.Parse(File.ReadLines(Path.Combine(run, file)).Last())!.AsObject();

    private static IEnumerable<(string, bool)> ListPublishedFields(string run) =>
        ReadLast(run, "summary.json").Select(static field => (field.Key, field.Value is null));

    private static IEnumerable<string> ListFilesWith(string run, string text) => Directory.GetFiles(run, "*", SearchOption.AllDirectories)
        .Where(file => File.ReadAllText(file).Contains(text, StringComparison.Ordinal)).Select(static file => Path.GetFileName(file));

    private async Task<double[]> FindIntervalAsync(int visits)
    {
        var dose = new SchemaColumn("dose", ColumnType.Number) { Minimum = 0, Maximum = 100 };
        IEnumerable<int> tested = Enumerable.Range(0, 20).SelectMany(patient => Enumerable.Repeat(patient, visits));
        var job = new SimulationJob
        {
            Schema = new() { Target = dose with { Name = "level" }, Columns = [dose] },
            Data = WriteVisits("private.csv", Enumerable.Range(30, 60)),
            TestData = WriteVisits("public.csv", tested),
            GroupColumn = "patient",
            Clients = 3,
            Rounds = 1,
            Privacy = new() { Scope = PrivacyScope.Updates, NoiseMultiplier = 1, NoiseSeed = 1 },
            RunDirectory = Path.Combine(folder, $"{visits}"),
        };

        await job.RunAsync();

        return ReadLast(job.RunDirectory, "summary.json")["test_intervals"]!["rmse"].Deserialize<double[]>()!;
    }

    private string WriteVisits(string name, IEnumerable<int> patients)
    {
        string path = Path.Combine(folder, name);
        File.WriteAllLines(path, patients.Select(static one => $"p{one},{one}.5,{one * 37 % 100}.5").Prepend("patient,dose,level"));
        return path;
    }

    private async Task<(string Run, string Errors)> SimulateAsync(bool areImages, int firstTrained)
    {
        string root = Directory.CreateDirectory(Path.Combine(folder, $"{firstTrained}")).FullName;
        var schema = new DataSchema { Target = new("label", ColumnType.Category) { Values = ["a", "b"] } };
        var x = new SchemaColumn("x", ColumnType.Number) { Minimum = 0, Maximum = 100 };
        schema = areImages ? schema with { Image = new(16, 16, 1) } : schema with { Columns = [x, x with { Name = "y" }] };
        await File.WriteAllTextAsync(Path.Combine(root, "schema.json"), schema.ToJson(), TestContext.Current.CancellationToken);
        ExportedInput input = areImages ? ExportedInput.Image : ExportedInput.Table;
        SampleLayout layout = SampleLayout.Of(TaskRegistry.All.First(task => task.Traits.ExportedInput == input).Traits)[0];
        string run = Path.Combine(root, "run");

        (int code, _, string[] errors) = await InProcess.RunAsync(
            "federated", "simulate", layout.Write(Path.Combine(root, "private"), [.. Enumerable.Range(firstTrained, 60)], false),
            "--test-data", layout.Write(Path.Combine(root, "public"), [.. Enumerable.Range(0, 14)], false),
            "--schema", Path.Combine(root, "schema.json"), "--clients", "3", "--partition", "iid", "--rounds", "1", "--local-epochs", "1",
            "--privacy", "updates", "--target-epsilon", "3", "--run-dir", run);

        Assert.True(code == 0, string.Join('\n', errors));
        return (run, string.Join('\n', errors));
    }
}
