using System.Text.Json;
using Skein.Data.Schemas;
using Skein.Federated.Privacy;
using Skein.Jobs.Federated;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Tasks;
using Skein.TestKit;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary>Federations of segmenters: their score, their privacy and their schema.</summary>
[Trait("Tier", "Full")]
public sealed class FederatedMaskTests : IDisposable
{
    private const string SchemaText = """
        {
          "format": "skein-schema", "version": 1, "task": "segmentation",
          "target": { "name": "mask", "labels": ["background", "organ", "lesion"] },
          "image": { "height": 16, "width": 16, "channels": 1 },
          "masks": { "values": [0, 1, 7], "neighbor_slices": 1 }
        }
        """;

    private static readonly DataSchema Schema = DataSchema.Parse(SchemaText, "schema.json");
    private static readonly CoordinatorJob Job = new() { Schema = Schema, MinimumClients = 1, Rounds = 1, LocalEpochs = 1 };

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    public async Task Secure_sums_give_the_Dice_of_the_predicted_masks_and_nothing_of_a_patient()
    {
        // The third site has no lesions, so four patients have one, in eight series.
        Phantom[][] series = [.. Enumerable.Range(0, 3).Select(CreateSite)];
        CoordinatorJob job = Job with { MinimumClients = 3, Rounds = 3, LocalEpochs = 5, Privacy = new() { SecureAggregation = true } };

        (TrainSummary shared, DeviceResult[] sites) = await federation.RunAsync(job, Join);

        Phantom[] tested = [.. series.SelectMany(static own => own[4..])];
        string images = $"{Phantom.Write(federation.PathOf("tested"), tested)}/images", masks = federation.PathOf("predicted");
        await InProcess.SucceedsAsync("predict", sites[2].RunDirectory, images, "--output", masks);
        var dice = tested.SelectMany(one => one.Compare(one.ReadPrediction(masks))).ToLookup(one => one.Value, one => one.Dice);
        Assert.InRange(shared.TestMetrics!["dice"], 0.1, 0.99);
        Assert.Equal(dice.Average(static own => own.Average()), shared.TestMetrics["dice"], 1e-9);
        Assert.Equal(dice[1].Average(static one => one / (2 - one)), shared.TestMetrics["iou_organ"], 1e-9);
        Assert.Equal(tested.Length, shared.TestRows);
        Assert.Contains("have the class lesion", shared.Notices.Single(static one => one.Code == "rare-class").Text.Replace("'", ""));
        Assert.All(ListFiles("state", "run", "site0-run/model"), static file =>
            Assert.DoesNotMatch($"planted|{TestDicom.BirthDate}|\"jpeg\"", File.ReadAllText(file)));

        (TrainSummary resumed, _) = await federation.RunAsync(job, Join);
        Assert.Equal(("fedavgm", shared.ParameterChecksum), (resumed.Strategy, resumed.ParameterChecksum));
        Assert.Equal(shared.TestMetrics, resumed.TestMetrics);

        (TrainSummary scored, _) = await federation.RunAsync(
            job with { Rounds = 0, NewRun = true, InitFrom = sites[0].ModelDirectory, Schema = null }, Join);
        Assert.Equal(shared.TestMetrics, scored.TestMetrics);

        static Phantom[] CreateSite(int site) =>
            [.. Enumerable.Range(10 * site, 7 + site).Select(number => new Phantom(number, Gain: 1 + (20 * site), site == 2 ? 0 : 7))];

        DeviceJob Join(int site) => federation.Device($"site{site}", Phantom.Write(federation.PathOf($"own{site}"), series[site][..4])) with
        {
            TestData = Phantom.Write(federation.PathOf($"test{site}"), series[site][4..]),
        };
    }

    [Fact]
    public async Task The_score_of_FedPer_is_the_Dice_of_the_personal_segmenter()
    {
        Phantom[] tested = [new(20), new(21)];
        string data = Write("data", 4), test = Phantom.Write(federation.PathOf("tested"), tested), run = federation.PathOf("simulation");
        var job = new SimulationJob { Schema = Schema, Data = data, TestData = test, Strategy = "fedper", Clients = 1, Rounds = 1 };

        TrainSummary simulated = (await (job with { LocalEpochs = 8, RunDirectory = run }).RunAsync()).Summary;
        (TrainSummary shared, DeviceResult[] sites) = await federation.RunAsync(
            Job with { Strategy = "fedper", LocalEpochs = 8 }, _ => federation.Device("site", data) with { TestData = test });

        Assert.Equal(await MeasureDiceAsync($"{run}/clients/0"), simulated.TestMetrics!["dice"], 1e-9);
        Assert.Equal(await MeasureDiceAsync(sites[0].RunDirectory), shared.TestMetrics!["dice"], 1e-9);
        Assert.NotEqual(sites[0].SharedMetrics!["dice"], sites[0].PersonalMetrics!["dice"]);

        async Task<double> MeasureDiceAsync(string model)
        {
            string masks = $"{model}-masks";
            await InProcess.SucceedsAsync("predict", model, $"{test}/images", "--output", masks);
            var dice = tested.SelectMany(one => one.Compare(one.ReadPrediction(masks))).ToLookup(one => one.Value, one => one.Dice);
            return dice.Average(static own => own.Average());
        }
    }

    [Theory]
    [InlineData(null)]
    [InlineData("patient")]
    public void A_site_holds_out_whole_patients(string? column)
    {
        DeviceJob site = federation.Device("site", Write("data", 30)) with { GroupColumn = column };

        var split = SiteSplit.Read(site, SchemaFederation.Of(Job), OwnFiles.Find(site.Data!, null));

        var groups = RowGroups.Of(split);
        int[][] sides = [groups.Train!, groups.Validation!, groups.Test!];
        int[] sizes = [.. sides.SelectMany(static side => side.CountBy(static group => group)).Select(static group => group.Value)];
        Assert.Equal(Enumerable.Repeat(2 * Phantom.Slices, 15), sizes);
    }

    [Fact]
    public async Task Without_patients_DP_SGD_protects_whole_volumes_and_says_so()
    {
        string data = Write("data", 4, namesPatients: false);
        CoordinatorJob job = Job with { Privacy = new() { Scope = PrivacyScope.Samples, NoiseMultiplier = 1, DeviceSamples = 4 } };

        (TrainSummary shared, DeviceResult[] sites) = await federation.RunAsync(job, _ => federation.Device("site", data));

        Assert.Equal(("group", "group"), (shared.PrivacyUnit, sites[0].PrivacyUnit));
        Assert.Contains(sites[0].Notices, static one => one.Text.Contains("protects each whole volume", StringComparison.Ordinal));
        Assert.DoesNotContain(sites[0].Sent!.Kinds, static sent => sent.Kind == "held-out-sums");
        var split = SiteSplit.Read(federation.Device("site", data), SchemaFederation.Of(job), OwnFiles.Find(data, null));
        Assert.Equal([0, 0, 0, 1, 1, 1, 2, 2, 2, 3, 3, 3], RowGroups.Of(split).Train!);
    }

    [Fact]
    public async Task A_site_with_one_volume_trains_and_scores_nothing()
    {
        (TrainSummary shared, DeviceResult[] sites) = await federation.RunAsync(
            Job with { MinimumClients = 2 }, site => federation.Device($"site{site}", Write($"own{site}", series: 1 + (9 * site))));

        Assert.Equal([Phantom.Slices, 8 * Phantom.Slices], sites.Select(static site => site.Samples));
        Assert.Equal(2, shared.TestRows);
    }

    [Fact]
    public void A_simulation_gives_each_patient_to_one_client()
    {
        var job = new SimulationJob { Schema = Schema, Data = Write("data", 16), Clients = 3 };
        var task = SchemaFederation.Of(job);

        using var data = OwnSimulationData.Read(job, task, task.SplitOf(job));

        Assert.Equal(Enumerable.Range(0, data.Groups.Train!.Length), data.Clients.SelectMany(static own => own).Order());
        var patients = data.Clients.SelectMany(own => own.CountBy(slice => data.Groups.Train[slice]));
        Assert.All(patients, static patient => Assert.Equal(2 * Phantom.Slices, patient.Value));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_federation_continues_and_scores_a_model_of_skein_train()
    {
        string data = Write("data", 8), initial = federation.PathOf("initial"), schema = federation.PathOf("schema.json");
        await InProcess.SucceedsAsync("train", data, "--task", "segmentation", "--epochs", "15", "--run-dir", initial);
        await InProcess.SucceedsAsync("data", "inspect", data, "--task", "segmentation", "--write-schema", schema);
        JsonElement expected = (await NewTaskTests.JsonAsync("evaluate", initial, data)).GetProperty("metrics");
        CoordinatorJob job = Job with { Schema = DataSchema.Load(schema), InitFrom = initial, Optimizer = "sgd", LearningRate = 1e-20 };
        CoordinatorJob other = job with { Schema = job.Schema with { Masks = job.Schema.Masks! with { Neighbors = 0 } } };

        var error = await Assert.ThrowsAsync<UsageException>(() => federation.StartAsync(other));
        (TrainSummary shared, _) =
            await federation.RunAsync(job, _ => federation.Device("site", data) with { TestData = Write("same", 8) });
        FederatedResult simulated = await new SimulationJob { Data = data, InitFrom = initial, Rounds = 0, Clients = 2 }.RunAsync();

        MessageAssert.Names("neighbor_slices 0", error.Message);
        Assert.Equal($"{ModelFolder.Describe(initial).Preprocessing}", $"{ModelFolder.Describe(shared.RunDirectory).Preprocessing}");
        Assert.Equal(expected.GetProperty("dice").GetDouble(), shared.TestMetrics!["dice"], 1e-9);
        Assert.Equal(expected.GetProperty("dice").GetDouble(), simulated.Summary.TestMetrics!["dice"], 1e-9);
        Assert.Contains(simulated.Summary.Notices, static notice => notice.Code == "already-trained");
    }

    [Fact]
    public void A_draft_lists_a_named_class_that_its_site_lacks()
    {
        string data = Write("data", 4);
        File.WriteAllText($"{data}/dataset.json", """{ "labels": { "0": "background", "1": "organ", "2": "cyst", "7": "lesion" } }""");

        DataSchema drafted = DataSchema.Parse(SchemaFiles.Draft(new() { Task = "segmentation" }, data).ToJson(), "the draft");

        Assert.Equal(["background", "organ", "cyst", "lesion"], drafted.Target.Values);
        Assert.Equal([0, 1, 2, 7], drafted.Masks!.Classes.Values);
    }

    [Fact]
    public void A_site_accepts_neither_other_masks_nor_another_task()
    {
        Assert.Null(SchemaLimits.FindExcess(Edit("\"neighbor_slices\": 1", "\"patch\": 8"), Schema));
        MessageAssert.Names("masks", SchemaLimits.FindExcess(Edit("7]", "\"#ff0000\"]"), Schema)!);
        MessageAssert.Names("masks", SchemaLimits.FindExcess(Schema, Schema with { Masks = null })!);
    }

    [Theory]
    [InlineData("7]", "7], \"slice_plane\": \"top\"", "'slice_plane'")]
    [InlineData("1, 7]", "1]", "2 values for 3 labels")]
    [InlineData("7]", "\"red\"]", "'red'")]
    [InlineData("7]", "7], \"ignored\": 7", "'ignored'")]
    [InlineData("\"width\": 16", "\"width\": 20", "multiples of 8")]
    [InlineData("\"masks\"", "\"mask\"", "'masks'")]
    public void A_wrong_schema_is_refused(string written, string edited, string named) =>
        MessageAssert.Names(named, Assert.Throws<InvalidDataException>(() => Edit(written, edited)).Message);

    [Theory]
    [InlineData("--model cnn", "--model cnn cannot segment images: choose unet")]
    [InlineData("--group-column ward", "--group-column ward does not apply")]
    [InlineData("--partition dirichlet:1", "--partition dirichlet:1 needs classes")]
    [InlineData("--refit", "--refit needs")]
    [InlineData("--lora 2", "LoRA")]
    [InlineData("--seed 1", "0.png…value 9…schema", 9)]
    public async Task What_cannot_work_is_refused(string options, string message, int value = 7)
    {
        string data = Phantom.Write(Write("data", 8), [new(8, SecondValue: value)]), schema = federation.PathOf("schema.json");
        Schema.Save(schema);
        string[] command = ["federated", "simulate", data, "--schema", schema, "--clients", "2", "--run-dir", federation.PathOf("run")];

        (int exitCode, _, string[] errors) = await InProcess.RunAsync([.. command, .. options.Split(' ')]);

        MessageAssert.Names(message, errors[^1]);
        Assert.Equal(2, exitCode);
    }

    private static DataSchema Edit(string written, string edited) =>
        DataSchema.Parse(SchemaText.Replace(written, edited, StringComparison.Ordinal), "schema.json");

    private IEnumerable<string> ListFiles(params string[] folders) =>
        folders.SelectMany(folder => Directory.GetFiles(federation.PathOf(folder), "*", SearchOption.AllDirectories));

    private string Write(string name, int series, bool namesPatients = true) =>
        Phantom.Write(federation.PathOf(name), Enumerable.Range(0, series).Select(static number => new Phantom(number)), namesPatients);
}
