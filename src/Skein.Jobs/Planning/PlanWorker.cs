using System.Text.Json;
using Skein.Collectives.Rendezvous;
using Skein.Jobs.Workers;
using Skein.Training.Data;
using Skein.Training.LibTorch;
using Skein.Training.Planning;
using Skein.Workloads.Language;

namespace Skein.Jobs.Planning;

/// <summary>Measures the model as one of the processes of <c>skein plan</c>, with the environment and the threads of a worker.</summary>
internal static class PlanWorker
{
    public const string ProfileFile = "profile.json";

    // A larger batch repeats its samples.
    private const int MaxSamples = 256;

    // The times of one and two sequences would be too close for a line through them.
    private const int FewestTimedSequences = 4;

    public static async Task RunAsync(PreparedJob training, int workers)
    {
        NativeLibTorch.Load();
        training = await WorkerData.LoadAsync(MicroBatchChoice.FitToHost(JobResolver.PrepareData(training)), CancellationToken.None);
        using TrainingData data = training.Data.Splits!;
        await using ProcessGroup group = await ProcessGroup.InitializeAsync(LauncherEnvironment.Read());
        ModelProfile profile = await MeasureAsync(training, data, group, workers);
        if (group.Rank == 0)
        {
            string directory = RunFiles.LauncherDirectory
                ?? throw new InvalidOperationException(
                    "SKEIN_RUN_DIR is not set: skein plan starts its own workers and cannot run under another launcher");
            string json = JsonSerializer.Serialize(profile with { MayBeDivided = training.Workload.Evaluate is null });
            await File.WriteAllTextAsync(Path.Combine(directory, ProfileFile), json);
        }
    }

    private static async Task<ModelProfile> MeasureAsync(PreparedJob training, TrainingData data, ProcessGroup group, int workers)
    {
        Workload workload = training.Workload;
        TransformerMiniature? miniature = workload.Miniature;
        using nn.Module<Tensor, Tensor> model = miniature?.Create() ?? workload.CreateModel(training.Model, training.Seed);
        DeferredWeights.Load(model);
        TensorParallelPlan? rules = workload.Choice(training.Model).TensorPlan?.Invoke(model);
        int microBatch = training.Plan.BatchSize / Math.Max(workers, training.Plan.GradientAccumulation);
        using InMemoryDataset sample = NetworkData.SampleOf(data.Train, Math.Min(training.Plan.BatchSize, MaxSamples));
        if (miniature is null) return await ProfileAsync(data.Train as InMemoryDataset ?? sample, microBatch);

        int tokens = (int)sample.Features.shape[^1];
        using InMemoryDataset shrunk = miniature.Shrink(sample);
        int share = Math.Max(FewestTimedSequences, training.Plan.BatchSize / workers);
        ModelProfile measured = await ProfileAsync(shrunk, Math.Min(share, miniature.CountMaxSamples(tokens)));
        return miniature.Enlarge(measured, tokens);

        Task<ModelProfile> ProfileAsync(InMemoryDataset samples, int largest) => ModelProfiler.MeasureAsync(
            group, model, workload.Loss, samples, parameters => OptimizerChoice.CreateForTrial(training, model, parameters), rules,
            Math.Max(2, largest), measuresPeaks: miniature is null);
    }
}
