using System.Text.Json.Nodes;
using Skein.Data;

namespace Skein.Cli.Tests;

/// <summary>What a private run tells a site, or the person who simulates it, about the shared model.</summary>
[Trait("Tier", "Full")]
public sealed class PrivateComparisonTests : IDisposable
{
    // The AUC of the true risks.
    private const double BestAuc = 0.81;

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Theory]
    [InlineData(2000)]
    [InlineData(1, Traits = ["Duration", "Long"])]
    public async Task A_site_compares_without_test_data_whether_or_not_the_run_has_a_score(int declaredSamples)
    {
        CoordinatorJob job = PatientTable.Coordinate(sites: 1) with { Rounds = 1 };
        job = job with { Optimizer = "adam", Privacy = job.Privacy with { DeviceSamples = declaredSamples } };

        (TrainSummary summary, DeviceResult[] sites) =
            await federation.RunAsync(job, _ => federation.Device("site", PatientTable.Write(federation, 0, 2000)) with { Compare = true });

        Assert.Equal(declaredSamples > 1, summary.TestMetrics is not null);
        Assert.Equal(2000, sites[0].Samples + sites[0].TestRows);
        Assert.Equal(BestAuc, sites[0].OwnMetrics!["auc"], 0.07);

        // Without a threshold of its own, it would find almost no positive row.
        Assert.InRange(sites[0].OwnMetrics!["f1"], 0.25, 0.6);
        Assert.NotNull(sites[0].SharedMetrics);
        if (declaredSamples == 1) return;

        JsonNode published = JsonNode.Parse(File.ReadAllText(Path.Combine(summary.RunDirectory, "summary.json")))!;
        Assert.Equal("auc", (string?)published["verdict"]!["metric"]);
        Assert.Equal(0.5, (double)published["baseline_metrics"]!["auc"]!);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_clients_own_model_is_a_network_even_if_the_noise_makes_the_shared_one_linear()
    {
        // No linear model beats chance on the sign of a product.
        var random = new Random(1);
        IEnumerable<string> rows =
            from row in Enumerable.Range(0, 1000)
            let x = random.Next(-99, 100)
            let y = random.Next(-99, 100)
            select $"{x},{y},{(x * y > 0 ? "yes" : "no")}";
        var job = new SimulationJob
        {
            Data = federation.PathOf("signs.csv"),
            Schema = new()
            {
                Target = new("same", ColumnType.Category) { Values = ["no", "yes"] },
                Columns =
                [
                    new("x", ColumnType.Number) { Minimum = -99, Maximum = 99 },
                    new("y", ColumnType.Number) { Minimum = -99, Maximum = 99 },
                ],
            },
            Privacy = PatientTable.Privacy with { NoiseMultiplier = 2 },
            Clients = 2,
            Rounds = 1,
            Compare = true,
            RunDirectory = federation.PathOf("run"),
        };
        File.WriteAllLines(job.Data, rows.Prepend("x,y,same"));

        TrainSummary summary = (await job.RunAsync()).Summary;

        Assert.Equal("linear", summary.Model);
        Assert.All(summary.OwnMetrics!, static metrics => Assert.InRange(metrics["auc"], 0.9, 1));
    }

    [Fact]
    public async Task A_site_with_a_time_column_is_not_compared_on_random_rows()
    {
        await federation.StartAsync(PatientTable.Coordinate(sites: 1));
        DeviceJob site = federation.Device("site", PatientTable.Write(federation, 0, 100)) with { Compare = true, TimeColumn = "day" };

        var error = await Assert.ThrowsAsync<UsageException>(() => site.RunAsync());

        Assert.Contains("Compare needs TestData, because the rows have a TimeColumn", error.Message);
    }

    [Fact]
    public async Task A_simulation_publishes_nothing_of_the_private_rows_that_it_holds_out()
    {
        SimulationJob job = PatientTable.Simulate(federation) with { Data = PatientTable.Write(federation, 0, 1500), TestData = null };

        FederatedResult result = await (job with { Compare = true, Rounds = 1 }).RunAsync();

        Assert.All(result.Summary.OwnMetrics!, static metrics => Assert.Equal(BestAuc, metrics["auc"], 0.08));
        Assert.Contains(result.Summary.Notices, static notice => notice.Text.Contains("own model, without privacy, has the better auc"));
        Assert.DoesNotContain("auc", result.Text);
        foreach (string file in (string[])["summary.json", "metrics.jsonl"])
        {
            JsonObject fields = JsonNode.Parse(File.ReadLines(federation.PathOf($"run/{file}")).First())!.AsObject();
            Assert.DoesNotContain(fields, static one => one.Key.StartsWith("test_", StringComparison.Ordinal) && one.Value is not null);
        }

        string[] files = Directory.GetFiles(job.RunDirectory!, "*", SearchOption.AllDirectories);
        IEnumerable<string> withScores = files.Where(static file => File.ReadAllText(file).Contains("auc"));
        Assert.Equal(["outside-guarantee.jsonl"], withScores.Select(static file => Path.GetFileName(file)));
    }

    [Theory]
    [Trait("Duration", "Long")]
    [InlineData(2000, "site-difference")]
    [InlineData(1, "at-chance")]
    public async Task Inverted_labels_are_suspected_only_if_the_noise_does_not_explain_the_model(int declaredSamples, string code)
    {
        // Either run learns from the larger sites, but the coordinator warns that a single row at each site drowns.
        CoordinatorJob job = PatientTable.Coordinate(sites: 3) with { Rounds = 5, BatchSize = declaredSamples, LearningRate = 0.1 };
        job = job with { Optimizer = "adam", Privacy = job.Privacy with { DeviceSamples = declaredSamples, NoiseMultiplier = 0.2 } };

        (_, DeviceResult[] sites) = await federation.RunAsync(job, number => federation.Device(
            $"{number}", PatientTable.Write(federation, 2000 * number, number == 0 ? 300 : 2000, isInverted: number == 0)));

        Assert.Contains(sites[0].Notices, notice => notice.Code == code);
        Assert.Equal(code == "site-difference", sites[0].Notices.Any(static notice => notice.Text.Contains("inverted")));
    }
}
