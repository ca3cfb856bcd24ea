using System.Diagnostics;
using Skein.Training.Data;
using Skein.Training.Kernels;
using Skein.Training.LibTorch;
using Skein.Training.Loop;
using Skein.Training.Models;
using Skein.Training.Strategies.DataParallelism;
using Skein.Workloads.Scheduling;
using TorchSharp.Modules;

namespace Skein.Jobs.Workers;

/// <summary>The seconds of a step on so many samples, and the bytes by which the process had grown after its forward pass.</summary>
internal readonly record struct TrialStep(int Samples, double Seconds, long Bytes);

/// <summary>
/// Takes steps with a scratch copy of a job's network, or with only the first blocks of a pretrained transformer. The job's own model is
/// created afterwards, from its seed, so the random numbers that these steps draw change nothing.
/// </summary>
internal sealed class NetworkTrial : IDisposable
{
    // The update of a larger model takes time and memory to measure, and is the same on any number of ranks.
    private const long MaxUpdatedBytes = 16 << 20;

    private readonly SingleProcess strategy = new();
    private readonly Stopwatch update = new();
    private readonly Dataset<(Tensor Features, Tensor Labels)> rows;
    private readonly nn.Module<Tensor, Tensor> model;
    private readonly Parameter[] trained;
    private readonly OutputObjective objective;
    private readonly optim.Optimizer? optimizer;
    private readonly EmbeddingRows embeddings;
    private readonly long embeddingBytes;
    private readonly long bytesBefore;

    public NetworkTrial(PreparedJob options)
    {
        TrainingData splits = options.Data.Splits!;
        // A user's training set may augment with a generator of its own, which must not advance.
        rows = options.Data.Options.Data.Length > 0 ? splits.Train : splits.Test;
        var excerpt = options.Workload.CreateExcerpt?.Invoke();
        model = (excerpt?.Model ?? options.Data.CreateModel(options.Model)).MoveTo(CPU);
        bool isHalf = options.Precision == "bf16";
        if (isHalf) DeferredWeights.Cast(model, ScalarType.BFloat16);
        LoraSettings.Apply(options.Lora, model);
        if (!model.training) model.train();
        trained = ModelParameters.Trainable(model);
        GradientBytes = CountBytes(trained);
        embeddings = new EmbeddingRows(model);
        embeddingBytes = CountBytes(trained.Where(embeddings.Contains));
        if (excerpt is { OmittedBlocks: > 0 and var omitted })
        {
            // The first layer only looks up embeddings. The time of the others follows the size of their weights.
            long[] layerBytes = [.. ModuleTree.LayersOf(model).Skip(1).Select(static one => CountBytes(one.Layer.parameters()))];
            long omittedBytes = omitted * layerBytes[0];
            GradientBytes += omittedBytes;
            WorkFactor += (double)omittedBytes / layerBytes.Sum();
        }

        objective = new(model, options.Workload.Objective);
        objective.Begin(strategy);
        optimizer = GradientBytes <= MaxUpdatedBytes && !isHalf ? OptimizerChoice.CreateForTrial(options, model, trained) : null;
        bytesBefore = Environment.WorkingSet;
    }

    /// <summary>The size of the whole model's gradients.</summary>
    public long GradientBytes { get; }

    /// <summary>The whole model's computation, in multiples of the timed one.</summary>
    public double WorkFactor { get; } = 1;

    /// <summary>The optimizer's part of the last step that was timed.</summary>
    public double UpdateSeconds => update.Elapsed.TotalSeconds;

    /// <summary>Returns the number of all-reduces in a step. That of an excerpt is close to the whole model's.</summary>
    public int CountBuckets(int ranks) => BucketPlan.CountRefined(model, ranks);

    /// <summary>Returns the size of the gradients that a step sends, given its batch as a multiple of the last timed one.</summary>
    public double EstimateSentBytes(double batchFactor) =>
        GradientBytes - embeddingBytes + Math.Min(embeddingBytes, batchFactor * embeddings.CountLocalBytes());

    /// <summary>Times a step on some of this rank's samples.</summary>
    public TrialStep Time(int samples)
    {
        (int first, int owned) = rows.Owned;
        long[] indices = [.. Enumerable.Range(0, samples).Select(index => first + ((long)index * owned / samples))];
        long? grown = null;
        using OneDnnMatmul.Scope? products = OneDnnMatmul.For(model)?.TurnOn();
        using FusedOperator.Scope fused = FusedOperator.Enable();
        double seconds = StepTimer.Measure(() =>
        {
            using var scope = NewDisposeScope();
            foreach (Parameter parameter in trained) parameter.grad = null;
            Tensor loss = objective.Run(rows.Gather(indices, CPU)).Loss;
            grown ??= Environment.WorkingSet - bytesBefore;
            loss.backward();
            update.Restart();
            optimizer?.step();
            update.Stop();
        });
        return new(samples, seconds, grown!.Value);
    }

    public void Dispose()
    {
        optimizer?.Dispose();
        foreach (Parameter parameter in trained) parameter.grad = null;
        model.Dispose();
        strategy.Dispose();
    }

    private static long CountBytes(IEnumerable<Parameter> parameters) => parameters.Sum(static one => one.numel() * one.ElementSize);
}
