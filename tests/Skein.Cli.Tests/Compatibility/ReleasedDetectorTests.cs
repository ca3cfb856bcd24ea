using Skein.Data.Schemas;
using Skein.Edge;
using Skein.Export;
using Skein.TestKit;
using Skein.Workloads;
using Skein.Workloads.Detection;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>A released detector has GroupNorm and stretches images, wherever it is used.</summary>
[Trait("Tier", "Full")]
public sealed class ReleasedDetectorTests : IDisposable
{
    private readonly ReleaseScenario files = new("e6fa931b/detection");

    private string Model => files.PathOf("whole/model");

    private string Images => files.PathOf("squares");

    public void Dispose() => files.Dispose();

    [Fact]
    [Trait("Platform", "x64")]
    public async Task It_is_quantized()
    {
        ModelExportResult result = await ModelExporter.ExportAsync(
            Model, files.PathOf("int8.onnx"), new() { Quantization = Quantization.Int8, CalibrationData = Images });

        Assert.Equal(1, result.Metrics.Export["map_50"], 0.01);
        Assert.InRange(result.Bytes, 0, result.OriginalBytes / 3);
        using var edge = EdgeDetector.Open(result.Files[0]);
        Assert.Equal((false, true), (edge.Distorts(500, 500), edge.Distorts(1920, 1080)));
    }

    [Fact]
    public async Task Training_starts_from_it()
    {
        TrainSummary run =
            await NewTaskTests.TrainAsync(new() { Workload = Images, InitFrom = Model, MaxSteps = 1, RunDirectory = files.PathOf("next") });

        Assert.Equal(1, run.TestMetrics!["map_50"], 0.01);
        Assert.NotNull(run.DecisionThreshold);
    }

    [Fact]
    public async Task A_federation_starts_from_it()
    {
        using var federation = new JobFederation();
        DataSchema schema = new DetectionTask().DeriveSchema(ModelFolder.Describe(Model));
        var job = new CoordinatorJob { Schema = schema, InitFrom = Model, MinimumClients = 1, Rounds = 1, LocalEpochs = 1 };

        (TrainSummary shared, _) =
            await federation.RunAsync(job with { Optimizer = "sgd", LearningRate = 1e-9 }, _ => federation.Device("site", Images));

        using var trained = TrainedModel.LoadPredictor(shared.RunDirectory);
        Assert.Equal(1, trained.Score(Images).Metrics["map_50"], 0.01);
        Assert.False(DetectionTask.SpecOf(ModelFolder.Describe(shared.RunDirectory)).Input.Shape.KeepsProportions);
    }
}
