using System.Globalization;
using System.Text.Json;
using Skein.Core.Numerics;
using Skein.Data.Schemas;
using Skein.Federated.Privacy;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary>The best round, the pooled score and each site's comparison, against <c>skein evaluate</c> on the same rows.</summary>
[Trait("Tier", "Full")]
public sealed class FederatedScoreTests : IDisposable
{
    private const int Columns = 8;

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Theory]
    [InlineData("rare", true)]
    [InlineData("three", false, Traits = ["Duration", "Long"])]
    [InlineData("number", false)]
    public async Task The_pooled_score_equals_an_evaluation_of_all_test_rows(string kind, bool isSecure)
    {
        CoordinatorJob job = JobOf(kind) with { Rounds = 2, Privacy = new() { SecureAggregation = isSecure } };
        (TrainSummary summary, DeviceResult[] sites) = await FederateAsync(job, kind, rows: 500);

        string all = Write("all.csv", Enumerable.Range(10, 3).SelectMany(seed => Rows(kind, seed, 500)));
        JsonElement exact = await NewTaskTests.JsonAsync("evaluate", sites[0].RunDirectory, all);
        Assert.Equal(1500, summary.TestRows);
        foreach (JsonProperty metric in exact.GetProperty("metrics").EnumerateObject())
        {
            double value = metric.Value.GetDouble();
            Assert.Equal(value, summary.TestMetrics![metric.Name], metric.Name is "auc" or "average_precision" ? 5e-3 : 1e-5 * value);
            double naive = exact.GetProperty("baseline_metrics").GetProperty(metric.Name).GetDouble();
            Assert.Equal(naive, summary.BaselineMetrics![metric.Name], 1e-5 * Math.Max(1, naive));
        }

        // The standard errors of a share, and of the root of a mean of squared normal values.
        (string name, double main) = summary.TestMetrics!.First();
        double error = kind == "number" ? main / Math.Sqrt(2 * 1500) : Math.Sqrt(main * (1 - main) / 1500);
        Assert.InRange((summary.TestIntervals![name][1] - summary.TestIntervals[name][0]) / (4 * error), 0.6, 1.5);
        Assert.Equal("x0", summary.ColumnImportance!.Columns[0].Name);
        Assert.Equal(kind == "number" ? 1500 : null, summary.TestResiduals?.Histogram.Sum());
        Assert.Equal(kind == "rare", summary.DecisionThreshold < 0.5);
        Assert.All(sites, site => Assert.Equal(ModelFolder.Describe(summary.RunDirectory).ToJson(), DescriptionOf(site)));

        static byte[] DescriptionOf(DeviceResult site) => ModelFolder.Describe(site.RunDirectory).ToJson();
    }

    [Fact]
    public async Task The_best_round_survives_a_restart_and_ends_the_training()
    {
        CoordinatorJob job = JobOf("noise") with { Rounds = 4, LocalEpochs = 10, LearningRate = 0.01 };
        (TrainSummary first, _) = await FederateAsync(job, "noise", rows: 60);
        (TrainSummary second, DeviceResult[] sites) = await FederateAsync(job with { Rounds = 12 }, "noise", rows: 60);

        Assert.InRange(first.BestRound!.Value, 1, 2);
        Assert.Equal((first.BestRound, first.BestRound + 7), (second.BestRound, second.Rounds));
        Assert.All(sites, site => Assert.Equal(first.ParameterChecksum, JobFederation.ChecksumOf(site.RunDirectory)));
        JsonElement audit = await NewTaskTests.JsonAsync("federated", "audit", second.RunDirectory);
        Assert.Equal(first.ParameterChecksum, audit.GetProperty("model").GetString());
    }

    [Fact]
    public async Task Sites_whose_updates_miss_the_last_buffer_are_scored_too()
    {
        CoordinatorJob job = JobOf("three") with { Model = "linear", Strategy = "fedbuff:1", Rounds = 2 };
        (TrainSummary summary, _) = await FederateAsync(job, "three", rows: 60);

        Assert.Equal(180, summary.TestRows);
    }

    [Fact]
    public async Task A_private_run_of_few_sites_pools_no_score_but_a_site_can_still_compare()
    {
        CoordinatorJob job = JobOf("three") with
        {
            Model = "linear",
            Rounds = 1,
            Clients = 3,
            Privacy = new() { Scope = PrivacyScope.Updates, TargetEpsilon = 1 },
        };
        (TrainSummary summary, DeviceResult[] sites) = await FederateAsync(job, "three", rows: 200, compares: true);

        Assert.Equal((null, null), (summary.BestRound, summary.TestMetrics));
        Assert.Contains(summary.Notices, static notice => notice.Code == "withheld-score");
        Assert.Empty(Directory.GetFiles(federation.PathOf("state"), "held-out*", SearchOption.AllDirectories));
        JsonElement exact = await NewTaskTests.JsonAsync("evaluate", sites[0].RunDirectory, federation.PathOf("0-test.csv"));
        Assert.Equal(exact.GetProperty("metrics").GetProperty("accuracy").GetDouble(), sites[0].SharedMetrics!["accuracy"], 1e-9);
        Assert.InRange(sites[0].OwnMetrics!["auc"], 0.7, 1);
        Assert.Null(sites[1].OwnMetrics);
    }

    [Fact]
    public async Task A_simulation_saves_the_model_of_a_run_that_ends_at_its_best_round()
    {
        SimulationJob job = SimulationOf("noise", 250) with { Rounds = 12, LocalEpochs = 10, LearningRate = 0.01 };
        TrainSummary stopped = (await job.RunAsync()).Summary;
        TrainSummary shorter = (await (job with { Rounds = stopped.BestRound!.Value }).RunAsync()).Summary;

        Assert.Equal(stopped.BestRound + 7, stopped.Rounds);
        Assert.Equal((shorter.ParameterChecksum, shorter.TestLoss), (stopped.ParameterChecksum, stopped.TestLoss));
    }

    [Fact]
    public async Task A_simulation_compares_the_clients_of_a_regression()
    {
        FederatedResult result = await (SimulationOf("number", 1000) with { Model = "linear", Rounds = 1, Compare = true }).RunAsync();

        // The noise has a standard deviation of a million.
        Assert.All(result.Summary.OwnMetrics!, static own => Assert.InRange(own["rmse"], 0.7e6, 1.4e6));
        Assert.Equal(result.Summary.TestMetrics, result.Summary.SharedMetrics![1]);
        Assert.Contains("pooled  (rmse)", result.Text, StringComparison.Ordinal);
    }

    private static CoordinatorJob JobOf(string kind)
    {
        string labels = kind switch { "number" => "", "three" => """, "labels": ["a", "b", "c"]""", _ => """, "labels": ["a", "b"]""" };
        var columns = Enumerable.Range(0, Columns).Select(static i => $$"""{ "name": "x{{i}}", "type": "number", "min": -4, "max": 4 }""");
        string schema = $$"""
            { "format": "skein-schema", "version": 1, "target": { "name": "y"{{labels}} }, "columns": [{{string.Join(',', columns)}}] }
            """;
        return new() { Schema = DataSchema.Parse(schema, "schema"), MinimumClients = 3 };
    }

    private static IEnumerable<string> Rows(string kind, int seed, int count)
    {
        var random = new SplitMix64(seed, 0);
        for (int row = 0; row < count; row++)
        {
            double[] x = [.. Enumerable.Range(0, Columns).Select(_ => Normal())];
            double noise = Normal();
            string y = kind switch
            {
                "rare" => x[0] + (1.5 * noise) > 2.3 ? "b" : "a",
                "three" => ((2 * x[0]) + noise) switch { < -1 => "a", < 1 => "b", _ => "c" },
                "number" => Text(1e6 * ((2 * x[0]) + noise)),
                _ => noise > 0 ? "b" : "a",
            };
            yield return string.Join(',', x.Select(Text).Append(y));
        }

        double Normal() => Math.Sqrt(-2 * Math.Log(1 - random.NextDouble())) * Math.Cos(Math.Tau * random.NextDouble());

        static string Text(double value) => value.ToString("0.0000", CultureInfo.InvariantCulture);
    }

    private SimulationJob SimulationOf(string kind, int rows) => new()
    {
        Schema = JobOf(kind).Schema,
        Data = Write("all.csv", Rows(kind, 0, rows)),
        Clients = 2,
        Workers = 1,
        RunDirectory = federation.PathOf("run"),
    };

    private async Task<(TrainSummary Summary, DeviceResult[] Sites)> FederateAsync(
        CoordinatorJob job, string kind, int rows, bool compares = false)
    {
        Task<FederatedResult> server = await federation.StartAsync(job);
        DeviceResult[] sites = await federation.AwaitDevicesAsync(Enumerable.Range(0, 3).Select(JoinAsync));
        return ((await server).Summary, sites);

        Task<DeviceResult> JoinAsync(int site)
        {
            DeviceJob device = federation.Device($"d{site}", Write($"{site}.csv", Rows(kind, site, rows)));
            return (device with
            {
                Options = device.Options with { Client = site },
                TestData = Write($"{site}-test.csv", Rows(kind, 10 + site, rows)),
                Compare = compares && site == 0,
            }).RunAsync();
        }
    }

    private string Write(string name, IEnumerable<string> rows) => TaskSamples.Lines(
        federation.PathOf(""), name, rows.Prepend(string.Join(',', Enumerable.Range(0, Columns).Select(static i => $"x{i}").Append("y"))));
}
