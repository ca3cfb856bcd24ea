using Skein.Jobs.Benchmark;
using Skein.Training.Telemetry;
using Skein.Workloads.Benchmark;
using Skein.Workloads.Images;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Pretraining;

namespace Skein.Cli.Tests;

/// <summary>The expected FLOPs are those of PyTorch 2.10's <c>FlopCounterMode</c> for the same layers.</summary>
public sealed class UtilizationTests
{
    [Theory]
    [InlineData("cnn", 75, 119_751_936)]
    [InlineData("resnet18", 224, 10_645_358_592)]
    public void Counting_a_classifier_matches_PyTorch_and_leaves_it_unchanged(string name, int side, long flops)
    {
        using var scope = TorchSharp.torch.NewDisposeScope();
        using var model = ImageModels.Create(name, new(side, side, 3), classes: 6);
        double[] before = SumBuffers();

        Assert.Equal(flops, LayerFlops.Count(model, [3, side, side]));
        Assert.True(model.training);
        Assert.Equal(before, SumBuffers());

        double[] SumBuffers() => [.. model.buffers().Select(static buffer => buffer.sum(TorchSharp.torch.float64).item<double>())];
    }

    [Fact]
    public void A_Llamas_count_matches_PyTorch()
    {
        var config = new LlamaSize(Width: 96, Layers: 3, InnerWidth: 224, TiesEmbeddings: false).ToConfig(context: 64);
        config["vocab_size"] = 1024;

        Assert.Equal(168_689_664, 64 * PretrainedModel.CreateUntrained("model", config, []).FlopsPerToken(64));
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("image-classifier", 35_000_832)]
    [InlineData("unet", 80_314_368)]
    public async Task A_job_on_images_reports_its_share_of_the_peak(string name, long flops)
    {
        using var runs = new BenchmarkRuns(
            static (spec, _, token) => new JobRunner().RunAsync(spec, token), seed: 0, TestContext.Current.CancellationToken);
        BenchmarkJob job = BenchmarkSize.Tiny.Jobs.Single(one => one.Name == name) with { BatchSize = 3 };

        TrainSummary run = await runs.TrainAsync(job, new(Workers: 1), steps: 1);

        Assert.Equal(flops * run.SamplesPerSecond / run.PeakFlops!.Value, run.ModelFlopsUtilization!.Value, 1e-12);
        Assert.Null(run.GpuMemoryBytes);
    }

    // The encoder halves 72 pixels to 36, 18, 9 and 5.
    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_UNet_with_an_odd_level_is_counted()
    {
        using var runs = new BenchmarkRuns(
            static (spec, _, token) => new JobRunner().RunAsync(spec, token), seed: 0, TestContext.Current.CancellationToken);

        TrainSummary run = await runs.TrainAsync(BenchmarkJob.UNet(side: 72, batch: 3, steps: 1), new(Workers: 1), steps: 1);

        Assert.True(run.ModelFlopsUtilization > 0);
    }

    [Theory]
    [InlineData(800e12, 8192)]
    [InlineData(8e12, 4096)]
    [InlineData(1e9, 256)]
    public void The_peak_is_found_despite_latency_and_a_slow_first_call_of_each_size(double peak, int largestSize)
    {
        HashSet<int> sizes = [];

        double found = PeakFlops.Search(256, size => TimeSpan.FromSeconds((2 * Math.Pow(size, 3) / peak) + (sizes.Add(size) ? 0.1 : 1e-5)));

        Assert.InRange(found, 0.99 * peak, peak);
        Assert.Equal(largestSize, sizes.Max());
    }
}
