using System.Text.Json;
using Skein.Core.Notices;
using Skein.Core.Numerics;
using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Schemas;
using Skein.Data.Tests.Images;
using Skein.Federated;
using Skein.Federated.Privacy;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.ScoreOnly;
using Skein.Jobs.Federated.Sites;
using Skein.Jobs.Federated.Tasks;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.Migrations;
using Skein.Workloads.Tasks;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>Federations of images: their range, their defaults, and pretrained ResNets.</summary>
[Trait("Tier", "Full")]
public sealed class FederatedImageTests : IDisposable
{
    private const int Side = 12, Images = 24;

    private static readonly DataSchema Schema = new()
    {
        Target = new("label", ColumnType.Category) { Values = ["clear", "opaque"] },
        Image = new(Side, Side, 1),
    };

    private static readonly CoordinatorJob Job = new() { Schema = Schema, MinimumClients = 1, Rounds = 1 };

    private static readonly CoordinatorJob TinyResNet =
        Job with { Schema = Schema with { Image = new(6, 6, 1) }, Model = "resnet18", LocalEpochs = 1, Optimizer = "sgd" };

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    public void A_site_reads_12_bit_images_like_their_8_bit_copies()
    {
        using var scope = NewDisposeScope();
        string deep = WriteDeep("deep", white: 4095);
        var task = SchemaFederation.Of(Job with { Schema = DataSchema.Infer(deep) });

        using InMemoryDataset expected = new Selection(task.Read(WriteBytes("bytes"), new())).Encode(task.Agree(null));
        using InMemoryDataset actual = new Selection(task.Read(deep, new())).Encode(task.Agree(null));

        Assert.Equal(expected.Features.bytes.ToArray(), actual.Features.bytes.ToArray());
    }

    [Fact]
    public void Only_in_a_training_that_a_release_began_has_a_site_its_own_white_level()
    {
        string deep = WriteDeep("deep", white: 4095);
        SchemaFederation stored = JoinReleased(Job);
        Assert.Equal((4095, 0), (stored.Read(deep, new()).WhiteLevel, SchemaFederation.Of(Job).Read(deep, new()).WhiteLevel));
    }

    [Theory]
    [InlineData(6, "0:1023")]
    [InlineData(5, "0:1023")]
    [InlineData(1, null)]
    public async Task Sites_score_a_model_with_its_own_range(int rules, string? range)
    {
        string initial = federation.PathOf("initial"), data = WriteDeep("deep", white: 1020);
        await NewTaskTests.TrainAsync(new() { Workload = data, Epochs = 1, DataRules = rules, RunDirectory = initial });
        DataSchema other = DataSchema.Infer(WriteDeep("other", white: 4095));
        CoordinatorJob job = Job with { Rounds = 0, InitFrom = initial, Schema = other };

        var atSite = (SchemaFederation)FederatedTask.Parse(SchemaFederation.Of(ScoreRequest.Of(job).Adapt(job)).Description)!;

        ModelDescription read = atSite.Read(data, new()).Adapt(atSite.Agree(null));
        Assert.Equal(range, PixelRange.FromJson(read.Preprocessing)?.ToString());
    }

    [Fact]
    public async Task Test_images_are_scaled_like_the_training_images()
    {
        JsonElement result = await SimulateAsync(WriteDeep("train", white: 4095), "--test-data", WriteDeep("test", white: 65535));
        Assert.Contains("the pixel range 0:4095, so they are clipped", result.GetRawText(), StringComparison.Ordinal);
    }

    [Fact]
    public async Task A_nearly_black_export_gets_a_warning()
    {
        JsonElement result = await SimulateAsync(WriteBytes("dark", white: 15));
        Assert.Matches("a typical image of .* has values only from [0-9] to 1?[0-9],", result.GetRawText());
    }

    [Fact]
    public void No_image_decides_the_scale_of_the_others_under_differential_privacy()
    {
        string deep = WriteDeep("deep", white: 4095);
        SchemaFederation announced = JoinReleased(Job with { Privacy = new() { Scope = PrivacyScope.Clients, NoiseMultiplier = 1 } });
        SchemaFederation demanded = JoinReleased(Job);
        DeviceJob site = federation.Device("site", deep);
        demanded.ForDevice(site with { Options = site.Options with { Policy = new() { MaximumEpsilon = 1 } } });

        Assert.Equal((0, 0), (announced.Read(deep, new()).WhiteLevel, demanded.Read(deep, new()).WhiteLevel));
    }

    [Fact]
    public async Task Training_images_are_shifted_unless_the_job_says_otherwise()
    {
        string data = WriteBytes("bytes");
        string usual = await ChecksumAsync(), none = await ChecksumAsync("--augment", "none");

        Assert.NotEqual(usual, none);
        Assert.Equal(usual, await ChecksumAsync("--augment", "shift", "--workers", "1", "--weight-decay", "0.5"));

        async Task<string> ChecksumAsync(params string[] options) =>
            (await SimulateAsync(data, options)).GetProperty("parameter_checksum").GetString()!;
    }

    [Fact]
    public void The_Brier_score_chooses_the_round_unless_a_release_began_the_training()
    {
        using var scope = NewDisposeScope();
        FederatedTask today = FederatedTask.Parse(SchemaFederation.Of(Job).Description)!;
        FederatedTask stored = FederatedTask.Parse(SchemaFederation.Of(Job with { Spec = Job.Spec with { DataRules = 4 } }).Description)!;
        float[] probabilities = [0.8f, 0.2f, 0.999f, 0.001f];
        Tensor logits = tensor(probabilities).reshape(2, 2).log();

        float score = today.ValidationLoss!(logits, arange(2)).item<float>();

        Assert.Equal((0.2 * 0.2) + (0.999 * 0.999), score, 1e-6);
        Assert.Null(stored.ValidationLoss);
    }

    [Fact]
    public void Only_training_epochs_see_shifted_images()
    {
        using var scope = NewDisposeScope();
        var task = SchemaFederation.Of(Job);
        using InMemoryDataset images = task.Read(WriteBytes("bytes"), new()).Encode(task.Agree(null), [0, 1]);
        (Tensor stored, Tensor labels) = images.Gather([1], CPU);
        Tensor padded = nn.functional.pad(stored, [1, 1, 1, 1], TorchSharp.PaddingModes.Replicate);
        HashSet<int> seen = [];

        for (int epoch = 0; epoch < 50; epoch++)
        {
            (Tensor shifted, Tensor same) = images.ForEpoch(seed: 0, epoch).Gather([1], CPU);
            seen.Add(Enumerable.Range(0, 9).Single(at => padded.narrow(2, at / 3, Side).narrow(3, at % 3, Side).allclose(shifted)));
            Assert.Equal(labels.item<long>(), same.item<long>());
        }

        Assert.Equal(9, seen.Count);
    }

    [Fact]
    public async Task A_stored_training_keeps_its_defaults_and_a_new_one_takes_todays()
    {
        string data = WriteBytes("bytes");
        TrainSummary begun = await RunAsync(Job with { Spec = Job.Spec with { DataRules = 4 } });
        // No release has written this mark.
        File.Delete(federation.PathOf("state/counts-groups"));

        TrainSummary resumed = await RunAsync(Job), next = await RunAsync(Job with { NewRun = true }), again = await RunAsync(Job);

        Assert.Equal((2, begun.ParameterChecksum), (resumed.Epochs, resumed.ParameterChecksum));
        Assert.Equal((4, next.ParameterChecksum), (again.Epochs, again.ParameterChecksum));
        var error = await Assert.ThrowsAsync<FederatedException>(() => federation.StartAsync(Job with { Augment = "flip" }));
        Assert.Contains("Augment = \"shift\"", error.Message, StringComparison.Ordinal);

        async Task<TrainSummary> RunAsync(CoordinatorJob job) =>
            (await federation.RunAsync(job, _ => federation.Device("site", data))).Summary;
    }

    [Fact]
    public async Task An_initial_model_keeps_the_scaling_of_its_pixels_and_must_have_the_schemas_size()
    {
        string data = WriteBytes("bytes"), initial = federation.PathOf("initial");
        await InProcess.SucceedsAsync("train", WriteBytes("dim", white: 120), "--epochs", "1", "--run-dir", initial);
        CoordinatorJob job = Job with { InitFrom = initial, Optimizer = "sgd", LearningRate = 1e-12, LocalEpochs = 1 };
        CoordinatorJob larger = job with { Schema = Schema with { Image = new(13, 13, 1) } };
        var error = await Assert.ThrowsAsync<UsageException>(() => federation.StartAsync(larger));

        (TrainSummary shared, DeviceResult[] sites) =
            await federation.RunAsync(job, _ => federation.Device("site", data) with { TestData = federation.PathOf("dim") });

        Assert.Contains("12×12 gray where the schema gives it images of 13×13", error.Message, StringComparison.Ordinal);
        double expected = LossOf(initial, white: 120);
        Assert.Equal(expected, shared.TestLoss, 1e-5);
        Assert.Equal(expected, LossOf(shared.RunDirectory, white: 120), 1e-5);
        Assert.Equal(expected, LossOf(sites[0].RunDirectory, white: 120), 1e-5);
    }

    [Fact]
    public void New_images_of_a_fitted_patient_are_not_scored()
    {
        var task = SchemaFederation.Of(Job);
        DeviceJob site = federation.Device("site", "") with { GroupColumn = "subfolder" };
        string state = site.Options.StateDirectory;
        SiteSplit first = Read("march", patients: 12, firstImage: 0);
        SiteHistory.Read(state).Save(state, 0, first, first.Train);
        SiteSplit drawn = Read("april", patients: 30, firstImage: 100);

        NoticeLog.Begin();
        SiteSplit kept = SiteHistory.Read(state).KeepFittedRowsInTraining(1, drawn);

        string[] unfitted = [.. PatientsOf(drawn.Test!).Except(PatientsOf(first.Train))];
        Assert.InRange(unfitted.Length, 1, PatientsOf(drawn.Test!).Count() - 1);
        Assert.Equal(unfitted, PatientsOf(kept.Test!));
        Assert.DoesNotContain(NoticeLog.All, static notice => notice.Code == "already-trained");

        SiteSplit Read(string month, int patients, int firstImage)
        {
            for (int image = 0; image < 2 * patients; image++)
            {
                string path = federation.PathOf($"{month}/{Schema.Target.Values[image % 2]}/patient{image / 2}/{image}.png");
                TestImages.Save(path, EncodeBytes(firstImage + image, white: 255));
            }

            return SiteSplit.Read(site, task, OwnFiles.Find(federation.PathOf(month), null));
        }

        static IEnumerable<string> PatientsOf(Selection side) =>
            side.Rows.Select(row => Path.GetFileName(Path.GetDirectoryName(side.Samples.Images![row].Entry.Path))!).Distinct();
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_12_bit_site_fine_tunes_a_ResNet_whose_weights_only_the_coordinator_has()
    {
        using var scope = NewDisposeScope();
        Dictionary<string, Tensor> weights = WriteResNet(federation.PathOf("resnet.safetensors"));
        CoordinatorJob job = Job with { Model = federation.PathOf("resnet.safetensors"), Optimizer = "sgd", LearningRate = 1e-12 };
        Task<FederatedResult> server = await federation.StartAsync(job);
        DeviceJob site = federation.Device("site", WriteDeep("deep", white: 4095));
        var error = await Assert.ThrowsAsync<UsageException>(() => (site with { Compare = true }).RunAsync());

        DeviceResult result = await site.RunAsync();
        string shared = (await server).Summary.RunDirectory;

        Assert.Contains("pass your copy of its pretrained weights", error.Message, StringComparison.Ordinal);
        using TrainedModel saved = TrainedModel.Load(result.RunDirectory);
        Dictionary<string, Tensor> state = saved.Module.state_dict();
        Assert.True(ImagePreprocessing.FromJson(saved.Description.Preprocessing).MatchesImageNet);
        Assert.True(state["layers.0.weight"].allclose(weights["conv1.weight"], atol: 1e-6));
        // The first convolution is nearly 0, and the pretrained variances are above 2.
        Assert.InRange(state["layers.1.running_var"].max().item<float>(), 0, 0.01);
        Assert.Equal(ModelFolder.Describe(shared).WeightsSha256!, saved.Description.WeightsSha256);
        Assert.Equal(("0.1%:99.9%", "0.1%:99.9%"), (RangeOf(result.RunDirectory), RangeOf(shared)));

        // The site's copy can be scored with the schema, although it has a range and takes the gray images in color.
        job = Job with { Rounds = 0, InitFrom = result.RunDirectory, Augment = "flip" };
        var request = ScoreRequest.Of(job);
        var published = SchemaFederation.Of(request.Adapt(job));
        published.ScoreOnly("hash");
        var atSite = (SchemaFederation)FederatedTask.Parse(published.Description)!.ForDevice(site with { Compare = true });
        InitialSchema.CheckImages(request.Model, atSite.Images);
        Assert.Equal("--augment has no effect with --rounds 0", Assert.Single(request.Notices).Text);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Sites_measure_the_running_statistics_of_the_averaged_weights()
    {
        string[] folders = [WriteBytes("bright", images: 12), WriteBytes("dim", white: 120, images: 6)];
        string test = WriteTest();
        CoordinatorJob job = TinyResNet with { MinimumClients = 2 };

        (TrainSummary shared, DeviceResult[] sites) =
            await federation.RunAsync(job, site => federation.Device($"site{site}", folders[site]) with { TestData = test });

        AssertMeasured(shared.RunDirectory, folders);
        Assert.Equal(ModelFolder.Describe(shared.RunDirectory).WeightsSha256!, ModelFolder.Describe(sites[1].RunDirectory).WeightsSha256);
        Assert.Contains(sites[0].Sent!.Kinds, static sent => sent.Kind == "running-statistics");
    }

    [Theory]
    [InlineData("--model resnet34", "unknown federated image model 'resnet34'; choose cnn, resnet18 or a file of ResNet weights")]
    [InlineData("--model torchvision-resnet18", "--model torchvision-resnet18 names only an architecture…")]
    [InlineData("--model resnet18 --noise-multiplier 1", "differential privacy does not cover the running statistics…--model cnn…")]
    [InlineData("--augment flip --privacy samples --noise-multiplier 1", "--augment needs a run without --privacy samples")]
    public Task Options_that_cannot_work_are_refused(string options, string message)
    {
        string data = WriteBytes("bytes"), test = WriteTest(), schema = federation.PathOf("schema.json");
        Schema.Save(schema);
        string[] command = ["federated", "simulate", data, "--schema", schema, "--test-data", test, "--run-dir", federation.PathOf("run")];
        return InProcess.RefusesAsync(message, [.. command, .. options.Split(' ')]);
    }

    private static SchemaFederation JoinReleased(CoordinatorJob job)
    {
        var values = new ResolvedValues();
        values.Follow(EarlierPlans.Unrecorded);
        ResolvedGroup released = values.Open("model");
        SiteSettings sites = SharedPixelRange.Choose(SiteSettings.Of(job).WithImageDefaults(released), job, released);
        return SchemaFederation.Of(Schema.ToJson(), model: null, sites, own: null);
    }

    // Each site's images are one batch, so the truth is the mean and the variance of each layer's input.
    private static void AssertMeasured(string run, string[] sites)
    {
        using var scope = NewDisposeScope();
        using TrainedModel model = TrainedModel.Load(run);
        BatchNorm2d[] layers = [.. model.Module.modules().OfType<BatchNorm2d>()];
        Tensor[] saved = Array.ConvertAll(layers, static layer => stack([layer.running_mean!, layer.running_var!]));
        Tensor[] sums = Array.ConvertAll(saved, static statistics => zeros_like(statistics));
        foreach ((int index, BatchNorm2d layer) in layers.Index())
        {
            layer.register_forward_pre_hook((_, input) =>
            {
                sums[index].add_(stack([input.mean([0, 2, 3]), input.var([0L, 2, 3])]).detach() * input.shape[0]);
                return input;
            });
        }

        var task = SchemaFederation.Of(TinyResNet);
        int images = 0;
        model.Module.train();
        foreach (string site in sites)
        {
            using InMemoryDataset data = new Selection(task.Read(site, new())).Encode(task.Agree(null));
            model.Module.call(data.Gather([.. Enumerable.Range(0, data.Count).Select(static image => (long)image)], CPU).Features);
            images += data.Count;
        }

        Assert.Equal(20, layers.Length);
        Assert.All(saved.Zip(sums), pair => Assert.True(pair.First.allclose(pair.Second / images, rtol: 1e-3, atol: 1e-3)));
    }

    private static double LossOf(string run, int white)
    {
        using var scope = NewDisposeScope();
        using TrainedModel model = TrainedModel.Load(run);
        var scaling = ImagePreprocessing.FromJson(model.Description.Preprocessing);
        int[] shades = [.. Enumerable.Range(0, Images * Side * Side).Select(at => ShadeOf(at / (Side * Side), at % (Side * Side)))];
        Tensor pixels = tensor(Array.ConvertAll(shades, shade => shade * white / 15)).reshape(Images, 1, Side, Side) / 255f;
        Tensor logits = model.Module.call((pixels - scaling.Mean[0]) / scaling.Deviation[0]);
        return nn.functional.cross_entropy(logits, arange(Images).remainder(2)).item<float>();
    }

    private static byte[] EncodeBytes(int image, int white) =>
        TestImages.Encode(Side, Side, (y, x) => TestImages.Gray(ShadeOf(image, (y * Side) + x) * white / 15));

    private static string? RangeOf(string run) => ModelFolder.Describe(run).Preprocessing!["pixel_range"]?.GetValue<string>();

    // From 0 to 15, which every white level here is a multiple of.
    private static int ShadeOf(int image, int pixel) => new SplitMix64(image, pixel).Next(10) + (image % 2 * 6);

    private static Dictionary<string, Tensor> WriteResNet(string path)
    {
        var shapes = JsonElement.Parse(File.ReadAllText(Repository.PathOf("tests/Skein.Workloads.Tests/FineTuning/expected.json")))
            .GetProperty("resnet18").GetProperty("weights").Deserialize<Dictionary<string, long[]>>()!;
        Dictionary<string, Tensor> weights = [];
        foreach ((string layer, long[] shape) in shapes)
        {
            string[] fields = shape.Length == 1 ? ["weight", "bias", "running_mean", "running_var"] : ["weight"];
            foreach (string field in fields) weights[$"{layer}.{field}"] = shape.Length == 1 ? rand(shape) + 2 : randn(shape) / 1000;
        }

        SafeTensors.Write(path, weights.Select(static entry => (entry.Key, entry.Value)));
        return weights;
    }

    private Task<JsonElement> SimulateAsync(string data, params string[] options) => NewTaskTests.JsonAsync(
        ["federated", "simulate", data, "--clients", "2", "--rounds", "1", "--run-dir", federation.PathOf("simulated"), .. options]);

    private string WriteBytes(string name, int white = 255, int images = Images) => Write(name, image => EncodeBytes(image, white), images);

    private string WriteTest() => Write("test", static image => EncodeBytes(Images + image, white: 255), images: 4);

    private string WriteDeep(string name, int white) =>
        Write(name, image => TestImages.EncodeDeep(Side, Side, colorType: 0, samples: 1, pixel => ShadeOf(image, pixel) * white / 15));

    private string Write(string name, Func<int, byte[]> encode, int images = Images)
    {
        for (int image = 0; image < images; image++)
        {
            TestImages.Save(federation.PathOf($"{name}/{Schema.Target.Values![image % 2]}/{image}.png"), encode(image));
        }

        return federation.PathOf(name);
    }
}
