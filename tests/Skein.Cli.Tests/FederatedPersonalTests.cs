using Skein.Federated.Privacy;
using Skein.Training;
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
    [InlineData("ditto")]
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

        (pooled, sites) = await federation.RunAsync(Job with { Rounds = 1, NewRun = true, InitFrom = pooled.RunDirectory }, Join);
        Assert.False(ModelFolder.Describe(pooled.RunDirectory).HasUntrainedHead);
        Assert.Empty(Directory.GetFiles(federation.PathOf("site0-state"), "personal-*"));
        Assert.Null(sites[0].PersonalChecksum);
        Assert.Single(Directory.GetFiles(sites[0].RunDirectory, ModelFolder.WeightsFile, SearchOption.AllDirectories));
    }

    [Fact]
    public async Task A_simulation_of_FedPer_scores_each_head_on_its_own_rows()
    {
        var job = new SimulationJob
        {
            Schema = Job.Schema,
            Model = "mlp",
            Strategy = "fedper",
            Data = Write("train", 0, 1, 2),
            Partition = "column:site",
            Rounds = 4,
            LocalEpochs = 3,
            LearningRate = 0.01,
            Workers = 1,
            RunDirectory = federation.PathOf("simulation"),
        };

        TrainSummary summary = (await job.RunAsync()).Summary;

        // One model for all sites gets about two thirds.
        Assert.InRange(summary.TestMetrics!["accuracy"], 0.95, 1);
        Assert.InRange(MeasureAccuracy($"{job.RunDirectory}/clients/2", site: 2), 0.95, 1);
        Assert.True(ModelFolder.Describe(job.RunDirectory).HasUntrainedHead);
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
            Assert.Matches("--strategy ditto", Assert.Throws<UsageException>((job with { Strategy = "ditto" }).Validate).Message));
    }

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
