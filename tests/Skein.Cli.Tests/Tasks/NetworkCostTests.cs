using Skein.Jobs.Resolving;
using Skein.Jobs.Workers;
using Skein.Training.LibTorch;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Tasks;

/// <summary>The trial steps that choose how many workers fit a network.</summary>
public sealed class NetworkCostTests
{
    [Theory]
    // A table's network, a small transformer, a large one, and one whose memory holds only six samples.
    [InlineData(0.001, 1e-6, 1e12, new[] { 2, 99, 768 })]
    [InlineData(0.01, 0.02, 1e12, new[] { 2, 8 })]
    [InlineData(0.1, 1, 1e12, new[] { 2 })]
    [InlineData(0.001, 1e-6, 12e6, new[] { 2, 6 })]
    public void Batches_grow_only_while_they_take_little_time_and_memory(double fixedSeconds, double perSample, double spare, int[] sizes)
    {
        List<int> timed = [];

        NetworkCost.TimeGrowingBatches(Time, max: 768, spare);

        Assert.Equal(sizes, timed);

        TrialStep Time(int samples)
        {
            timed.Add(samples);
            return new(samples, fixedSeconds + (perSample * samples), Bytes: samples * 1_000_000L);
        }
    }

    [Theory]
    [InlineData(0.05, true, 0.015)]
    [InlineData(0.2, true, 0.00875)]
    [InlineData(0.2, false, 0)]
    public void A_pause_in_the_small_batch_does_not_make_further_samples_free(double ofSmall, bool isPartOfBatch, double expected) =>
        Assert.Equal(expected, NetworkCost.EstimateSampleSeconds(new(2, ofSmall, 0), new(8, 0.14, 0), isPartOfBatch), 1e-12);

    [Fact]
    public async Task An_excerpt_stands_for_the_gradients_and_the_work_of_the_whole_model()
    {
        NativeLibTorch.Load();
        PreparedJob job = JobResolver.PrepareData(JobResolver.Validate(new JobSpec { Workload = "digits" }));
        job = await WorkerData.LoadAsync(job, TestContext.Current.CancellationToken);
        using TaskData data = job.Data;
        var network = job.Workload with { CreateExcerpt = static () => (CreateExcerpt(), OmittedBlocks: 3) };

        using var trial = new NetworkTrial(job with { Network = network });

        // The layers have 520, 72 and 90 parameters.
        Assert.Equal(sizeof(float) * (520 + (4 * 72) + 90), trial.GradientBytes);
        Assert.Equal(((4 * 72) + 90.0) / (72 + 90), trial.WorkFactor, 1e-12);

        static nn.Module<Tensor, Tensor> CreateExcerpt() => nn.Sequential(nn.Linear(64, 8), nn.Linear(8, 8), nn.Linear(8, 10));
    }
}
