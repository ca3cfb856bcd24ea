using Skein.Core.Notices;
using Skein.Core.Numerics;
using Skein.Federated.Privacy;
using Skein.Jobs.Federated.Data;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary>Personal models at three sites, of which the last has the opposite labels.</summary>
[Trait("Tier", "Full")]
public sealed class FederatedPersonalTests : IDisposable
{
    private static readonly CoordinatorJob Job = HospitalFederation.JobOf("mlp", sites: 3) with { Rounds = 4, LocalEpochs = 3 };

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Theory]
    [InlineData("fedper")]
    [InlineData("ditto", Traits = ["Duration", "Long"])]
    public async Task Each_site_saves_and_scores_both_models(string strategy)
    {
        bool hasHead = strategy == "fedper";
        CoordinatorJob job = Job with { Strategy = strategy, LearningRate = 0.01, Privacy = new() { SecureAggregation = true } };

        (TrainSummary pooled, DeviceResult[] sites) = await federation.RunAsync(job, site => Join(site) with { Compare = site == 0 });

        foreach ((int number, DeviceResult site) in sites.Index())
        {
            string shared = Path.Combine(site.RunDirectory, "shared-model");
            Assert.Equal(site.PersonalChecksum, JobFederation.ChecksumOf(site.RunDirectory));
            Assert.Equal(pooled.ParameterChecksum, JobFederation.ChecksumOf(shared));
            Assert.Equal(MeasureAccuracy(site.RunDirectory, number), site.PersonalMetrics!["accuracy"], 1e-9);
            Assert.Equal(MeasureAccuracy(shared, number), site.SharedMetrics!["accuracy"], 1e-9);
            Assert.InRange(site.PersonalMetrics["accuracy"], 0.9, 1);
            Assert.False(ModelFolder.Describe(site.RunDirectory).HasUntrainedHead);
        }

        double expected = sites.Average(site => (hasHead ? site.PersonalMetrics : site.SharedMetrics)!["accuracy"]);
        Assert.Equal(expected, pooled.TestMetrics!["accuracy"], 1e-9);
        Assert.Null(pooled.BestRound);
        Assert.Matches("personal model.*shared model.*own model", sites[0].ComparisonText);
        NoticeLog.Begin();
        TrainedModel.LoadPredictor(pooled.RunDirectory).Dispose();
        Assert.Equal(hasHead, NoticeLog.All.Any(static notice => notice.Code == "personal-models"));

        string? personal = sites[0].PersonalChecksum;
        await federation.RunAsync(job, Join);
        Assert.Empty(Directory.GetDirectories(sites[0].RunDirectory, "personal-model-*"));

        (pooled, sites) = await federation.RunAsync(Job with { Rounds = 1, NewRun = true, InitFrom = pooled.RunDirectory }, Join);
        Assert.False(ModelFolder.Describe(pooled.RunDirectory).HasUntrainedHead);
        Assert.Empty(Directory.GetFiles(federation.PathOf("site0-state"), "personal-*"));
        Assert.Null(sites[0].PersonalChecksum);
        Assert.Empty(Directory.GetFiles(Path.Combine(sites[0].RunDirectory, "shared-model")));
        Assert.True(File.Exists(federation.PathOf("site0-state/before-run-1.personal-4")));
        string kept = Assert.Single(Directory.GetDirectories(sites[0].RunDirectory, "personal-model-*"));
        Assert.Equal(personal, JobFederation.ChecksumOf(kept));
        Assert.Contains(sites[0].Notices, notice => notice.Text.Contains(kept, StringComparison.Ordinal));
    }

    [Fact]
    public async Task A_diverged_personal_model_does_not_show_in_a_private_run()
    {
        var marker = Job.Schema!.Columns.Single(static column => column.Name == "marker");
        CoordinatorJob job = HospitalFederation.JobOf("mlp", sites: 1) with
        {
            Schema = Job.Schema with { Columns = [marker with { Minimum = 0, Maximum = 300_000 }] },
            Strategy = "ditto:1e30",
            Optimizer = "sgd",
            Rounds = 2,
            LocalEpochs = 5,
            Privacy = new() { Scope = PrivacyScope.Updates, NoiseMultiplier = 0.5, Clip = 0.1 },
        };

        (_, DeviceResult[] sites) = await federation.RunAsync(job, Join);

        Assert.Equal(2, sites[0].Rounds);
        Assert.Null(sites[0].PersonalChecksum);
    }

    [Theory]
    [InlineData("iid", "site,", "site,")]
    [InlineData("dirichlet:0.1", "site,", "site,")]
    [InlineData("column:site", "site,", "other,")]
    [InlineData("column:site", "s0,", ",")]
    [InlineData("column:site", "s0,", "new,")]
    public async Task Test_rows_without_a_client_are_divided_among_the_heads(string partition, string written, string edited)
    {
        string test = Write("test", 0, 1);
        File.WriteAllText(test, File.ReadAllText(test).Replace(written, edited, StringComparison.Ordinal));
        SimulationJob job = CreateSimulation(0, 1) with { Partition = partition, TestData = test };
        if (ClientSplit.ColumnOf(partition) is null) job = job with { Clients = 3 };

        TrainSummary summary = (await job.RunAsync()).Summary;

        Assert.Equal(240, summary.TestRows);
        Assert.InRange(summary.TestMetrics!["accuracy"], 0.95, 1);
        Assert.Contains(summary.Notices, static notice => notice.Text.Contains("without a client", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_simulation_of_FedPer_scores_each_head_on_its_own_rows(bool hasTestData)
    {
        SimulationJob job = CreateSimulation(0, 1, 2) with { TestData = hasTestData ? Write("test", 0, 1, 2) : null };

        TrainSummary summary = (await job.RunAsync()).Summary;

        // One model for all sites gets about two thirds.
        Assert.InRange(summary.TestMetrics!["accuracy"], 0.95, 1);
        Assert.InRange(MeasureAccuracy($"{job.RunDirectory}/clients/2", site: 2), 0.95, 1);
        Assert.True(ModelFolder.Describe(summary.RunDirectory).HasUntrainedHead);
    }

    [Theory]
    [InlineData("fedper", PrivacyScope.Samples)]
    [InlineData("ditto", PrivacyScope.Updates)]
    public async Task A_site_with_images_learns_that_epsilon_excludes_its_personal_model(string strategy, PrivacyScope scope)
    {
        var job = new CoordinatorJob
        {
            Schema = new() { Target = Job.Schema!.Target, Image = new(8, 8, 1) },
            Strategy = strategy,
            MinimumClients = 1,
            Rounds = 2,
            LocalEpochs = 1,
            Privacy = new() { Scope = scope, NoiseMultiplier = 0.5, Clip = 0.1, DeviceSamples = scope == PrivacyScope.Samples ? 3 : null },
        };
        string scans = HospitalFederation.WriteScans(federation.PathOf("scans"), seed: 1, patients: 3);

        (TrainSummary shared, DeviceResult[] sites) = await federation.RunAsync(job, _ => federation.Device("site", scans));

        Assert.Equal(sites[0].PersonalChecksum, JobFederation.ChecksumOf(sites[0].RunDirectory));
        Assert.NotEqual(shared.ParameterChecksum, sites[0].PersonalChecksum);
        Assert.Contains(sites[0].Notices, static notice => notice.Code == "outside-guarantee");
        Assert.DoesNotContain(sites[0].Sent!.Kinds, static sent => sent.Kind == "held-out-sums");
    }

    [Fact]
    public async Task A_workload_gets_the_personal_models_of_its_simulation()
    {
        Workload workload = Workload.Find("hospitals")!;
        var simulation = new SimulationJob { Workload = workload, Strategy = "ditto", Rounds = 2, Clients = 2, Partition = "iid" };
        string run = federation.PathOf("simulation");
        await (simulation with { RunDirectory = run, Workers = 1 }).RunAsync();

        (_, DeviceResult[] sites) = await federation.RunAsync(new() { Workload = workload, Strategy = "ditto", Rounds = 2 }, Partition);

        Assert.All(sites, site => Assert.Equal(JobFederation.ChecksumOf($"{run}/clients/{site.Client}"), site.PersonalChecksum));
        Assert.NotEqual(sites[0].SharedMetrics!["loss"], sites[0].PersonalMetrics!["loss"]);

        DeviceJob Partition(int client)
        {
            DeviceJob site = federation.Device($"site{client}", "");
            return site with { Data = null, Partitions = 2, Options = site.Options with { Client = client } };
        }
    }

    [Fact]
    public void Trees_and_a_refit_are_refused()
    {
        CoordinatorJob[] jobs = [HospitalFederation.JobOf("trees", sites: 3), Job with { Refit = true }];

        Assert.All(jobs, static job =>
            Assert.Matches("Strategy = \"ditto\"", Assert.Throws<UsageException>((job with { Strategy = "ditto" }).Validate).Message));
    }

    private SimulationJob CreateSimulation(params int[] sites) => new()
    {
        Schema = Job.Schema,
        Model = "mlp",
        Strategy = "fedper",
        Data = Write("train", sites),
        Partition = "column:site",
        Rounds = 4,
        LocalEpochs = 3,
        LearningRate = 0.01,
        Workers = 1,
        RunDirectory = federation.PathOf("simulation"),
    };

    private double MeasureAccuracy(string model, int site)
    {
        using var predictor = TrainedModel.LoadPredictor(model);
        return predictor.Score(Write("test", site)).Metrics["accuracy"];
    }

    private DeviceJob Join(int site) => federation.Device($"site{site}", Write("train", site)) with { TestData = Write("test", site) };

    private string Write(string side, params int[] sites)
    {
        List<string> lines = ["site,marker,ward,sick"];
        foreach (int site in sites)
        {
            var random = new SplitMix64(site, side.Length);
            for (int row = 0; row < 120; row++)
            {
                bool isHigh = row % 2 == 0;
                bool isSick = isHigh == (site < 2);
                lines.Add($"s{site},{random.Next(100_000) + (isHigh ? 200_000 : 0)},ward{row % 3},{(isSick ? "yes" : "no")}");
            }
        }

        return TaskSamples.Lines(federation.PathOf(""), $"{side}{string.Concat(sites)}.csv", lines);
    }
}
