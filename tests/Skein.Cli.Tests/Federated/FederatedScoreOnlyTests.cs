using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Prediction;
using Skein.Edge;
using Skein.Federated;
using Skein.Jobs.Federated.ScoreOnly;
using Skein.Workloads;
using static Skein.Cli.Tests.HospitalFederation;

namespace Skein.Cli.Tests;

/// <summary><c>--rounds 0</c>, which scores a model at all sites.</summary>
[Trait("Tier", "Full")]
public sealed class FederatedScoreOnlyTests : IDisposable
{
    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Theory]
    [InlineData("trees", false)]
    [InlineData("linear", true)]
    public async Task The_federations_model_is_scored_on_the_rows_that_its_training_has_not_used(string model, bool alsoOnTestData)
    {
        CoordinatorJob job = JobOf(model, 1);
        (TrainSummary trained, _) = await federation.RunAsync(job, _ => federation.Site("site", ListVisits(0, 50)));
        string march = federation.PathOf("march");
        Directory.Move(trained.ModelDirectory!, march);
        job = job with { Rounds = 0, InitFrom = march, NewRun = true };

        (TrainSummary scored, DeviceResult[] sites) = await federation.RunAsync(job, _ => federation.Site("site", ListVisits(0, 50)));

        Assert.Equal((trained.ParameterChecksum, 0, 80L), (scored.ParameterChecksum, scored.Rounds, scored.TestRows));
        Assert.Equal(trained.TestMetrics, scored.TestMetrics);
        Assert.Equal(trained.BaselineMetrics, scored.BaselineMetrics);
        Assert.DoesNotContain(scored.Notices.Concat(sites[0].Notices), static notice => notice.Code == "already-trained");
        Assert.False(Directory.Exists(trained.ModelDirectory));
        Assert.Equal(trained.ParameterChecksum, JobFederation.ChecksumOf(sites[0].RunDirectory));
        if (!alsoOnTestData) return;

        (scored, sites) = await federation.RunAsync(job, _ => WithTestData(federation.Site("site", ListVisits(0, 50))));
        Assert.Equal(80, scored.TestRows);
        Assert.Equal(trained.TestMetrics, scored.TestMetrics);
        Assert.Contains(sites[0].Notices, static notice => notice.Text.Contains("not scoring 320 rows", StringComparison.Ordinal));

        static DeviceJob WithTestData(DeviceJob site) => site with { TestData = site.Data };
    }

    [Theory]
    [InlineData("rmse", "--target", "marker", "--model", "trees", "--trees", "3")]
    [InlineData("false_alarm_rate", "--task", "anomaly", "--false-alarm-rate", "0.2", "--epochs", "1")]
    public async Task Sites_pool_the_score_that_one_machine_gives_a_model_of_skein_train(string metric, params string[] options)
    {
        string run = await TrainAsync(federation.Site("own", ListVisits(9, 30)).Data!, ["--ignore", "patient,street,note", .. options]);
        IEnumerable<string>[] rows = [ListVisits(0, 20), ListVisits(1, 10), ListVisits(2, 3)];
        var job = new CoordinatorJob { Rounds = 0, InitFrom = run, MinimumClients = 3, Privacy = new() { SecureAggregation = true } };

        (TrainSummary scored, DeviceResult[] sites) = await federation.RunAsync(job, number => federation.Site($"{number}", rows[number]));

        double expected = Evaluate(run, federation.Site("all", rows.SelectMany(static own => own)).Data!, metric);
        Assert.Equal(1, scored.TestMetrics![metric] / expected, 1e-5);
        Assert.Equal(33 * Visits, scored.TestRows);
        Assert.Equal(1, sites[0].TestMetrics![metric] / Evaluate(run, federation.PathOf("0.csv"), metric), 1e-5);
        Assert.Contains(scored.Notices, static notice => notice.Text.StartsWith("at 3 of 3 sites", StringComparison.Ordinal));
        JsonElement[] sent = [.. File.ReadLines(federation.PathOf("0-state/sent.jsonl")).Select(static line => JsonElement.Parse(line))];
        ILookup<string, bool> masked =
            sent.ToLookup(static line => line.GetProperty("kind").GetString()!, static line => line.GetProperty("masked").GetBoolean());
        Assert.Equal([true], masked["held-out-sums"].Distinct());
        Assert.Empty(masked["statistics"]);
    }

    [Fact]
    public async Task The_score_of_too_few_patients_is_withheld_however_many_visits_they_have()
    {
        DeviceJob own = federation.Site("own", ListVisits(0, 10));
        string run = await TrainAsync(own.Data!, "--target", "marker", "--ignore", "patient,street,note", "--model", "trees");
        Task<FederatedResult> server = await federation.StartAsync(new() { Rounds = 0, InitFrom = run, MinimumClients = 1 });

        DeviceResult site = await (federation.Site("site", ListVisits(1, 4)) with { GroupColumn = "patient" }).RunAsync();

        Assert.Contains("fewer rows or groups (4)", (await Assert.ThrowsAsync<FederatedException>(() => server)).Message);
        Assert.Contains(site.Sent!.Kinds, static sent => sent is { Kind: "held-out-sums", Bytes: > 0 });
    }

    [Fact]
    [Trait("Platform", "x64")]
    public async Task A_site_with_a_privacy_budget_and_an_edge_device_refuse_to_score()
    {
        DeviceJob site = federation.Site("own", ListVisits(0, 10));
        string run = await TrainAsync(site.Data!, "--target", "sick", "--ignore", "patient,street,note", "--model", "trees");
        Task<FederatedResult> server = await federation.StartAsync(new() { Rounds = 0, InitFrom = run, MinimumClients = 1 });
        DeviceJob careful = federation.Device("careful", site.Data!);
        careful = careful with { Options = careful.Options with { Name = "careful", Policy = new() { MaximumEpsilon = 8 } } };
        using var edge = new EdgeClient(federation.Device("edge", "").Options, new() { Data = site.Data });

        Assert.Contains("exact sums", (await Assert.ThrowsAsync<FederatedException>(() => careful.RunAsync())).Message);
        Assert.Contains("--rounds 0", (await Assert.ThrowsAsync<FederatedException>(() => edge.RunAsync())).Message);

        await federation.Device("site", site.Data!).RunAsync().WaitAsync(JobFederation.Timeout);
        Assert.Equal(["careful"], (await server).Summary.AbsentClients!);
        Assert.DoesNotContain("held-out-sums", await File.ReadAllTextAsync(federation.PathOf("careful-state/sent.jsonl")));
    }

    [Fact]
    public async Task A_simulation_scores_images_like_evaluate_without_those_that_were_trained_on()
    {
        string data = TaskSamples.All["ImageClassificationTask"].Write(federation.PathOf(""));
        string run = await TrainAsync(data, "--epochs", "1");
        var job = new SimulationJob { Rounds = 0, InitFrom = run, Data = data, Clients = 2, RunDirectory = federation.PathOf("score") };

        TrainSummary scored = (await job.RunAsync()).Summary;

        Assert.Equal(TrainSummary.Read(run)!.TestRows, scored.TestRows);
        Assert.Equal(TrainSummary.Read(run)!.TestAccuracy!.Value, scored.TestMetrics!["accuracy"], 1e-9);
        Assert.Equal(scored.TestMetrics["accuracy"], scored.SharedMetrics!.Average(static own => own["accuracy"]), 1e-9);
        // The run's record matches only pixels with the model's own scaling, which is not a federation's.
        Assert.Contains(scored.Notices, static notice => notice.Text.Contains("that the model was trained on", StringComparison.Ordinal));
        Assert.Contains("RunDirectory", Assert.Throws<UsageException>((job with { RunDirectory = run }).Validate).Message);
        Assert.Contains("only with Rounds = 0", Assert.Throws<UsageException>((job with { Rounds = 1 }).Validate).Message);
    }

    [Theory]
    [InlineData("--rounds is 0: … --init-from …", "server", "--rounds", "0")]
    [InlineData("… no epsilon covers…", "server", "--rounds", "0", "--init-from", "run", "--target-epsilon", "3")]
    public Task What_cannot_be_scored_is_refused(string message, params string[] options) =>
        InProcess.RefusesAsync(message, ["federated", .. options]);

    [Theory]
    [InlineData("classification", "text", "it is a fine-tuned transformer")]
    [InlineData("forecast", "forecast", "its task is forecast")]
    [InlineData("classification", null, "it is a model of the workload 'digits'")]
    public void A_model_that_sites_cannot_score_is_refused_with_the_reason(string task, string? preprocessing, string reason)
    {
        var model = new ModelDescription
        {
            Architecture = new("digits", "mlp"),
            Task = task,
            Preprocessing = preprocessing is null ? null : new JsonObject { ["kind"] = preprocessing },
        };
        Assert.Contains($"because {reason}:", Assert.Throws<UsageException>(() => ScoringModel.CheckKind(new("run", model))).Message);
    }

    private static double Evaluate(string run, string data, string metric)
    {
        using Predictor predictor = TrainedModel.LoadPredictor(run);
        return predictor.Score(data, new()).Metrics[metric];
    }

    private async Task<string> TrainAsync(string data, params string[] options)
    {
        await InProcess.SucceedsAsync(["train", data, .. options, "--run-dir", federation.PathOf("trained")]);
        return federation.PathOf("trained");
    }
}
