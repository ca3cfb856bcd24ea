using System.Text.Json;
using Skein.Data.Detection;
using Skein.Data.Detection.Annotations;
using Skein.Data.Schemas;
using Skein.Edge;
using Skein.Federated;
using Skein.Federated.Privacy;
using Skein.Jobs.Federated;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Tasks;
using Skein.TestKit;
using Skein.Workloads;
using Skein.Workloads.Detection;

namespace Skein.Cli.Tests;

/// <summary>Federations of detectors: their loss, their score, their privacy and their schema.</summary>
[Trait("Tier", "Full")]
public sealed class FederatedBoxTests : IDisposable
{
    private const string SchemaText = """
        {
          "format": "skein-schema", "version": 1, "task": "detection",
          "target": { "name": "boxes", "labels": ["blue", "red"] },
          "image": { "height": 32, "width": 32, "channels": 3 }
        }
        """;

    private static readonly DataSchema Schema = DataSchema.Parse(SchemaText, "schema.json");
    private static readonly CoordinatorJob Job = new() { Schema = Schema, MinimumClients = 1, Rounds = 1, LocalEpochs = 1 };
    private static readonly Camera Usual = new("red", "blue", "red", "blue", null);

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Secure_sums_of_unlike_cameras_give_the_score_of_all_their_frames()
    {
        Camera[] cameras = [Usual, new("red") { Classes = null, Scale = 2 }, new([null])];
        int[] frames = [32, 16, 16];
        string pooled = federation.PathOf("pooled");
        CoordinatorJob job = Job with { MinimumClients = 3, Rounds = 4, LocalEpochs = 6, Privacy = new() { SecureAggregation = true } };

        (TrainSummary shared, DeviceResult[] sites) = await federation.RunAsync(job, Join);

        JsonElement expected = (await NewTaskTests.JsonAsync("evaluate", sites[2].RunDirectory, pooled)).GetProperty("metrics");
        Assert.InRange(shared.TestMetrics!["map_50"], 0.3, 1);
        Assert.All(expected.EnumerateObject(), metric => Assert.Equal(metric.Value.GetDouble(), shared.TestMetrics[metric.Name], 0.01));
        float? threshold = ChooseThreshold(shared.RunDirectory, "own0/val", "own1/val", "own2/val");
        Assert.Equal([threshold, threshold], [ReadThreshold(shared.RunDirectory), ReadThreshold(sites[2].RunDirectory)]);
        Assert.Equal(60, shared.TestRows);
        Assert.True(DetectionTask.SpecOf(ModelFolder.Describe(sites[2].RunDirectory)).Input.Shape.KeepsProportions);
        Assert.Contains(sites[2].Notices, static notice => notice.Code == "missing-labels");
        Assert.DoesNotContain("NaN", File.ReadAllText($"{sites[2].RunDirectory}/summary.json"));
        Assert.Empty(ModelFolder.Describe(shared.RunDirectory).Preprocessing!["baseline_boxes"]!.AsArray());
        Assert.All(Directory.GetFiles(shared.RunDirectory), static file => Assert.DoesNotMatch("planted|\"jpeg\"", File.ReadAllText(file)));

        (TrainSummary scored, _) = await federation.RunAsync(
            job with { Rounds = 0, NewRun = true, InitFrom = sites[0].ModelDirectory, Schema = null }, Join);
        Assert.Equal(shared.TestMetrics, scored.TestMetrics);

        DeviceJob Join(int site)
        {
            int first = 100 * site;
            string data = federation.PathOf($"own{site}");
            cameras[site].Write($"{data}/train", frames[site], first);
            cameras[site].Write($"{data}/val", 10, first + 40);
            cameras[site].Write($"{data}/test", 20, first + 50);
            (cameras[site] with { Classes = ["blue", "red"] }).Write(pooled, 20, first + 50);
            return federation.Device($"site{site}", data);
        }
    }

    [Fact]
    public async Task Without_validation_frames_the_training_frames_set_the_threshold()
    {
        string test = Usual.Write(federation.PathOf("new"), frames: 5, first: 50);

        (TrainSummary shared, _) = await federation.RunAsync(
            Job with { LocalEpochs = 8 }, _ => federation.Device("site", Write("data", 15)) with { TestData = test });

        Assert.True(ReadThreshold(shared.RunDirectory) > BoxSelection.Threshold);
        Assert.Equal(ChooseThreshold(shared.RunDirectory, "data"), ReadThreshold(shared.RunDirectory));
    }

    [Theory]
    [InlineData("fedper", "boxes classes")]
    [InlineData("ditto", "boxes classes laterals mergers stages")]
    public async Task A_site_keeps_a_personal_detector(string strategy, string personalParts)
    {
        (TrainSummary shared, DeviceResult[] sites) =
            await federation.RunAsync(Job with { Strategy = strategy, Rounds = 2 }, _ => federation.Device("site", Write("data", 15)));

        using TrainedModel common = TrainedModel.Load(shared.RunDirectory), personal = TrainedModel.Load(sites[0].RunDirectory);
        var changed = personal.Module.state_dict().Where(one => !one.Value.Equals(common.Module.state_dict()[one.Key]));
        Assert.Equal(personalParts.Split(' '), changed.Select(static one => one.Key.Split('.')[0]).Distinct().Order());
        Assert.Contains("map_50", sites[0].PersonalMetrics!);
        Assert.NotNull(ReadThreshold(sites[0].RunDirectory));
    }

    [Fact]
    public void Histograms_add_up_to_the_precision_of_the_ranked_boxes()
    {
        var histogram = new BoxHistogram(["absent", "car"]);
        var car = new Box("car", 0, 0, 0.5f, 0.5f);
        AveragePrecision busy = new(), empty = new();
        busy.Add([car], [car with { Score = 1 }]);
        busy.Add([car], [car with { Right = 0.36f, Score = 0.4f }]);
        empty.Add([], [car with { Score = 0.6f }, car with { Label = "absent", Score = 0.9f }]);

        double[] total = [.. histogram.Count(busy).Zip(histogram.Count(empty), static (one, other) => one + other)];

        // Right, wrong, and right at five of the ten overlaps: 51 levels of recall have precision 1, and 50 have 2/3 or none.
        Assert.Equal((51 + (50 * 2.0 / 3)) / 101, histogram.ComputeMetrics(total)["map_50"], 1e-12);
        Assert.Equal((51 + (25 * 2.0 / 3)) / 101, histogram.ComputeMetrics(total)["map_50_95"], 1e-12);
    }

    [Fact]
    public async Task Full_batch_steps_of_unequal_clients_equal_those_on_the_pooled_frames()
    {
        string data = Write("data", 15);
        File.AppendAllText($"{data}/planted0.txt", "\n1 0.1 0.1 0.2 0.2\n1 0.9 0.9 0.2 0.2\n1 0.1 0.9 0.2 0.2");
        var job = new SimulationJob { Schema = Schema, Data = data, Rounds = 2, Strategy = "fedsgd", Augment = "none" };
        job = job with { Spec = job.Spec with { MaxGradientNorm = 1e9 }, LearningRate = 1e-3, RunDirectory = federation.PathOf("run") };

        TrainSummary pooled = (await (job with { Clients = 1 }).RunAsync()).Summary;
        TrainSummary divided = (await (job with { Clients = 3, Partition = "quantity:1" }).RunAsync()).Summary;

        Assert.Equal(pooled.LossHistory[^1], divided.LossHistory[^1], 1e-4);
        Assert.Equal(pooled.TestLoss, divided.TestLoss, 1e-4);
    }

    [Fact]
    public async Task DP_SGD_protects_whole_clips_and_sends_no_sums()
    {
        string data = federation.PathOf("data");
        for (int clip = 0; clip < 3; clip++) Usual.Write($"{data}/clip{clip}", frames: 2, first: 2 * clip);
        CoordinatorJob job = Job with { Privacy = new() { Scope = PrivacyScope.Samples, NoiseMultiplier = 1, DeviceSamples = 3 } };

        (TrainSummary shared, DeviceResult[] sites) =
            await federation.RunAsync(job, _ => federation.Device("site", data) with { GroupColumn = "subfolder" });

        Assert.Equal(("group", "group"), (shared.PrivacyUnit, sites[0].PrivacyUnit));
        Assert.DoesNotContain(sites[0].Sent!.Kinds, static sent => sent.Kind == "held-out-sums");
    }

    [Fact]
    public async Task A_federation_continues_a_model_of_skein_train_without_its_training_boxes()
    {
        string data = Write("data", 15), initial = federation.PathOf("initial"), schema = federation.PathOf("schema.json");
        await InProcess.SucceedsAsync("train", data, "--task", "detection", "--image-size", "32", "--epochs", "2", "--run-dir", initial);
        await InProcess.SucceedsAsync("data", "inspect", data, "--task", "detection", "--image-size", "32", "--write-schema", schema);
        CoordinatorJob job = Job with { Schema = DataSchema.Load(schema), InitFrom = initial, Optimizer = "sgd", LearningRate = 1e-20 };

        await Assert.ThrowsAsync<UsageException>(() => federation.StartAsync(job with { Schema = Edit("detection", "classification") }));
        (TrainSummary shared, _) = await federation.RunAsync(job, _ => federation.Device("site", data));

        Assert.Equal(Schema.ToJson(), job.Schema.ToJson());
        Assert.Equal(JobFederation.ChecksumOf(initial), shared.ParameterChecksum);
        Assert.Empty(ModelFolder.Describe(shared.RunDirectory).Preprocessing!["baseline_boxes"]!.AsArray());
    }

    [Fact]
    public void Versions_of_one_photo_stay_on_one_side_of_the_split()
    {
        string data = Write("data", 40);
        foreach ((int at, string file) in Directory.GetFiles(data, "planted*").Order(StringComparer.Ordinal).Index())
        {
            File.Move(file, $"{data}/photo{at / 8}.rf.{Path.GetFileName(file)}");
        }

        var split = SiteSplit.Read(federation.Device("site", data), SchemaFederation.Of(Job), OwnFiles.Find(data, null));

        Assert.Empty(ListPhotos(split.Train).Intersect(ListPhotos(split.Test!)));

        static IEnumerable<string> ListPhotos(Selection side) => side.ListImages().Select(static one => one.Entry.Path.Split(".rf.")[0]);
    }

    [Fact]
    public async Task An_edge_device_is_refused_by_the_name_of_the_task()
    {
        Task server = await federation.StartAsync(Job);
        string data = federation.PathOf("rows.csv");
        File.WriteAllLines(data, ["pixel,label", "1,red"]);
        using var edge = new EdgeClient(federation.Device("edge", data).Options, new() { Data = data });

        var error = await Assert.ThrowsAsync<FederatedException>(() => edge.RunAsync().WaitAsync(JobFederation.Timeout));
        await federation.StopAsync(server);

        MessageAssert.Names("detection…skein federated client", error.Message);
    }

    [Fact]
    public void A_site_needs_the_frozen_statistics_of_a_pretrained_backbone()
    {
        var task = SchemaFederation.Of(SchemaText, $"{Workloads.Images.ResNetWeights.Prefix}resnet18", new(), own: null);

        var error = Assert.Throws<UsageException>(() => task.ForDevice(federation.Device("site", "unread")));

        MessageAssert.Names("--model FILE", error.Message);
    }

    [Fact]
    public void A_site_accepts_fewer_classes_but_not_another_task()
    {
        Assert.Null(SchemaLimits.FindExcess(Edit("\"blue\", ", ""), Schema));
        MessageAssert.Names("task", SchemaLimits.FindExcess(Schema, Edit("detection", "classification"))!);
    }

    [Theory]
    [InlineData("\"blue\", \"red\"", "", "'labels'")]
    [InlineData("\"width\": 32", "\"width\": 40", "multiples of 32")]
    [InlineData("\"channels\": 3", "\"channels\": 1", "3 'channels'")]
    public void A_wrong_schema_is_refused(string written, string edited, string named) =>
        MessageAssert.Names(named, Assert.Throws<InvalidDataException>(() => Edit(written, edited)).Message);

    [Theory]
    [InlineData("--model unet", "--model unet cannot detect")]
    [InlineData("--group-column road", "--group-column road does not apply")]
    [InlineData("--partition dirichlet:1", "--partition dirichlet:1 needs classes")]
    [InlineData("--threshold 0.3", "--threshold needs a classifier")]
    [InlineData("--seed 1", "planted0.png…'green'…schema", "green")]
    public async Task What_cannot_work_is_refused(string options, string message, string label = "red")
    {
        string data = new Camera(label) { Classes = null }.Write(federation.PathOf("data"), 8), schema = federation.PathOf("schema.json");
        Schema.Save(schema);
        string[] command = ["federated", "simulate", data, "--schema", schema, "--clients", "2", "--run-dir", federation.PathOf("run")];

        (int exitCode, _, string[] errors) = await InProcess.RunAsync([.. command, .. options.Split(' ')]);

        MessageAssert.Names(message, errors[^1]);
        Assert.Equal(2, exitCode);
    }

    [Fact]
    public void A_table_of_image_paths_is_refused_as_one()
    {
        string table = federation.PathOf("labels.csv");
        File.WriteAllLines(table, ["file,label", .. Enumerable.Range(0, 100).Select(static row => $"images/{row}.png,c{row % 2}")]);

        var error = Assert.Throws<UsageException>(() => SchemaFiles.Draft(new() { Target = "label" }, table));

        MessageAssert.Names("lists images in 'file'", error.Message);
    }

    private static DataSchema Edit(string written, string edited) =>
        DataSchema.Parse(SchemaText.Replace(written, edited, StringComparison.Ordinal), "schema.json");

    private static float? ReadThreshold(string run) => DetectionTask.SpecOf(ModelFolder.Describe(run)).Threshold;

    // From the exact scores, as skein train does.
    private float ChooseThreshold(string run, params string[] folders)
    {
        using TrainedModel model = TrainedModel.Load(run);
        using DetectionPredictor predictor = DetectionTask.PredictorOf(model.Module, DetectionTask.SpecOf(model.Description));
        AnnotatedImage[] images = [.. folders.SelectMany(name => AnnotatedImages.Open(federation.PathOf(name), false, static _ => { }))];
        return BoxThreshold.Choose(images, predictor.FindAll(images, new()));
    }

    private string Write(string name, int frames) => Usual.Write(federation.PathOf(name), frames);
}
