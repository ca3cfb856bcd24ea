using System.Numerics.Tensors;
using Skein.Core.Numerics;
using Skein.Federated;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Scoring;

namespace Skein.Edge.Federation;

/// <summary>Trains with a package's gradient graph, on the same batches and with the same optimizers as a LibTorch client.</summary>
internal sealed class OnnxTrainer : ILocalTrainer, IDisposable
{
    // The vectors of the model's size that are alive at once: downloads, the optimizer's state, the graph's copies, and a masked update.
    private const int Vectors = 20;

    // Even without a limit, batches are split at this size of their activations, to keep a device's memory small.
    private const long UsefulBatchBytes = 6 << 20;
    private const int LargestBatch = 1024;

    private readonly TrainingPackage package;
    private readonly LocalSamples samples;
    private readonly DeviceModel served;
    private readonly int capacity, threads;
    private LossGraph? training, evaluation;

    /// <exception cref="FederatedException">The model needs more memory than the limit.</exception>
    public OnnxTrainer(TrainingPackage package, LocalSamples samples, EdgeOptions options, DeviceModel served)
    {
        (this.package, this.samples, this.served, threads) = (package, samples, served, options.Threads);
        long model = (long)Vectors * sizeof(float) * Length, sample = Math.Max(1, package.Manifest.BytesPerSample);
        if (model + sample > options.MemoryLimit)
        {
            throw new FederatedException(
                $"training this model of {Length} parameters needs {model + sample} bytes of memory, but this device's limit is "
                + $"{options.MemoryLimit}: raise the limit, or train a smaller model");
        }

        capacity = (int)Math.Clamp(Math.Min(UsefulBatchBytes, (options.MemoryLimit ?? long.MaxValue) - model) / sample, 1, LargestBatch);
        Signature = ModelSignature.FromBytes(package.Read(TrainingPackage.Signature));
    }

    public ModelSignature Signature { get; }

    public int Length => package.Length;

    public bool HasOwnData => true;

    public OptimizerSupport Optimizers => OptimizerSupport.Named;

    public Task<(ClientUpdate Update, double Loss)> TrainAsync(LocalRound round, CancellationToken cancellationToken) =>
        Task.Run(() => Train(round, cancellationToken), cancellationToken);

    public Task<LocalEvaluation?> EvaluateAsync(float[] parameters, CancellationToken cancellationToken) =>
        Task.Run(() => Evaluate(parameters, cancellationToken), cancellationToken);

    /// <inheritdoc cref="CompactScorer"/>
    public Task<long[]> ScoreAsync(float[] parameters, CompactQuery query, CancellationToken cancellationToken) =>
        Task.Run(() => Score(parameters, query, cancellationToken), cancellationToken);

    public void Finish(float[] parameters) => served.SaveFinal(() => package.ModelWith(parameters));

    public void Dispose()
    {
        training?.Dispose();
        evaluation?.Dispose();
    }

    /// <exception cref="FederatedException">Always: the gradient graph has no gradients of single samples.</exception>
    public static void RefuseSamplePrivacy() =>
        throw new FederatedException("Skein.Edge does not support sample-level privacy: use a LibTorch client, or --privacy clients");

    private (ClientUpdate, double) Train(LocalRound round, CancellationToken cancellationToken)
    {
        if (round.PrivateSteps is not null) RefuseSamplePrivacy();

        if (round.Round > 1) served.SaveProvisional(() => package.ModelWith(round.Parameters));
        if (round.IsRefit) samples.BeginRefit();
        samples.Refresh();

        // All of a device's few rows may be held out.
        if (samples.Train.Count == 0) return (new ClientUpdate(round.Client, 1, 1, round.Plan.LearningRate, new float[Length]), 0);
        training ??= new LossGraph(package, TrainingPackage.Gradient, capacity, threads);
        LocalTraining plan = round.Plan;
        int[] order = [.. Enumerable.Range(0, samples.Train.Count)];
        (float[] parameters, float[] gradient) = ([.. round.Parameters], new float[Length]);
        var optimizer = new VectorOptimizer(plan, Length);
        SplitMix64 random = LocalRound.OrderOf(round.Seed, round.Round, round.Client);
        (double losses, int steps, int size) = (0, 0, 0);
        long seen = 0;
        LossGraph.Consumer accumulate = (part, labels) =>
            TensorPrimitives.MultiplyAdd(part, (float)labels.Length / size, gradient, gradient);
        for (int epoch = 0; epoch < plan.Epochs && steps < plan.MaxSteps; epoch++)
        {
            random.Shuffle<int>(order);
            for (int start = 0; start < order.Length && steps < plan.MaxSteps; start += size, steps++)
            {
                size = Math.Min(plan.BatchSize, order.Length - start);
                seen += size;
                Array.Clear(gradient);
                losses += training.Run(parameters, samples.Train, order.AsSpan(start, size), accumulate, cancellationToken);
                round.Term?.AddTo(gradient, parameters, round.Parameters);
                optimizer.Step(parameters, gradient);
            }
        }

        TensorPrimitives.Subtract(parameters, round.Parameters, parameters);
        return (new ClientUpdate(round.Client, order.Length, steps, plan.LearningRate, parameters), losses / seen);
    }

    private long[] Score(float[] parameters, CompactQuery query, CancellationToken cancellationToken)
    {
        samples.Refresh();
        SampleCache? rows = query.IsCalibration ? samples.Train : samples.Test ?? samples.HeldOut;
        if (rows is null) return query.Sum([]);
        evaluation ??= new LossGraph(package, TrainingPackage.Evaluation, capacity, threads);
        List<ScoredRow> scored = [];
        evaluation.Run(parameters, rows, [.. Enumerable.Range(0, rows.Count)], Add, cancellationToken);
        return query.Sum(scored);

        void Add(ReadOnlySpan<float> outputs, ReadOnlySpan<float> labels)
        {
            int width = outputs.Length / labels.Length;
            for (int row = 0; row < labels.Length; row++) scored.Add(query.Score(outputs.Slice(row * width, width), labels[row]));
        }
    }

    private LocalEvaluation? Evaluate(float[] parameters, CancellationToken cancellationToken)
    {
        if (samples.Test is not { Count: > 0 and var count } test) return null;
        evaluation ??= new LossGraph(package, TrainingPackage.Evaluation, capacity, threads);
        (int classes, int correct) = (package.Manifest.Labels.Count, 0);
        double losses = evaluation.Run(parameters, test, [.. Enumerable.Range(0, count)], Count, cancellationToken);
        return new LocalEvaluation(losses / count, classes == 0 ? null : (double)correct / count, count);

        void Count(ReadOnlySpan<float> logits, ReadOnlySpan<float> labels)
        {
            for (int sample = 0; classes > 0 && sample < labels.Length; sample++)
            {
                if (TensorPrimitives.IndexOfMax(logits.Slice(sample * classes, classes)) == labels[sample]) correct++;
            }
        }
    }
}
