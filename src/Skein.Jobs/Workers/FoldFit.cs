using System.Runtime.InteropServices;
using Skein.Collectives;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Training;
using Skein.Workloads;
using Skein.Workloads.Tables;
using Skein.Workloads.Tasks;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Fits the preprocessing and the model of one fold in this process alone, and predicts the fold's rows.</summary>
internal static class FoldFit
{
    /// <exception cref="UsageException">The fold's training rows are not enough to learn from.</exception>
    public static async Task<FoldResult> RunAsync(TrainOptions job, int fold, Device device, CancellationToken cancellationToken)
    {
        TrainOptions options = (job.Unsized ?? job) with
        {
            Workload = DataChoice.Of(job.Spec, ReadingGroup.Alone, fold),
            StrategyKind = SingleTraining.Kind,
            WorldSize = 1,
            Compression = null,
        };
        using TrainingData data = await WorkerData.LoadAsync(options, cancellationToken);
        options = JobResolver.FillDefaults(options, data.Fitted);
        using nn.Module<Tensor, Tensor> model = options.Workload.CreateModel(options.Model, options.Seed).to(device);
        if (options.Precision == "bf16") DeferredWeights.Cast(model, ScalarType.BFloat16);
        LoraSettings.Apply(options.Lora, model);
        using GradualPruning? pruning = options.Spec.Sparsity is { } sparsity ? new(sparsity) : null;
        var trainer = new Trainer(model, parameters => OptimizerChoice.Create(options, parameters), options.Workload.Objective)
        {
            BatchSize = options.BatchSize,
            GradientAccumulation = options.GradientAccumulation,
            MaxSteps = options.Spec.MaxSteps,
            MaxGradientNorm = options.Defaults.MaxGradientNorm,
            Seed = options.Seed,
            LearningRate = ScheduleSettings.Of(options, data.Train.Count),
            MixedPrecision = PrecisionSettings.MixedOf(options.Precision),
            Validation = HeldOutSamples.ValidationOf(options, data),
            Callbacks = pruning is null ? [] : [pruning],
        };
        using Strategy strategy = trainer.Strategy;
        double? length = TaskRegistry.Named(options.Workload.Name) is ILearnerTask task
            ? await LearnAsync(task, options, model, data, cancellationToken)
            : await TrainAsync(trainer, options, data, cancellationToken);
        EvaluationReport report = await trainer.EvaluateAsync(data.Test, cancellationToken);
        if (!double.IsFinite(report.Loss))
        {
            throw new UsageException(
                $"the loss of fold {fold + 1} is NaN or infinite: lower --learning-rate, which is {options.LearningRate}");
        }

        int width = data.Target!.Width;
        (var predictions, var truth) = (new float[data.Test.Count * width], new double[data.Test.Count]);
        if (options.Precision == "bf16") model.to(ScalarType.Float32);
        model.eval();
        ModelScoring.PredictAll(model, data.Test, data.Target, (rows, predicted, actual) =>
        {
            for (int i = 0; i < rows.Length; i++)
            {
                Array.Copy(predicted, i * width, predictions, rows[i] * width, width);
                truth[rows[i]] = actual[i];
            }
        });
        return new(BytesOf(predictions), BytesOf(truth), data.Split!.Of(RowRole.Test).Blocks(), report.Loss, length)
        {
            Importance = fold + 1 == options.Spec.Folds
                ? HeldOutImportance.Of(model.cpu(), options.Workload.DescribeModel!(options.Model), data.Test)
                : null,
        };

        static byte[] BytesOf<T>(T[] values)
            where T : struct => MemoryMarshal.AsBytes(values.AsSpan()).ToArray();
    }

    private static async Task<double?> TrainAsync(
        Trainer trainer, TrainOptions options, TrainingData data, CancellationToken cancellationToken)
    {
        try
        {
            TrainingReport report = await trainer.FitAsync(data.Train, options.Epochs, cancellationToken);
            return trainer.Validation is { KeepBest: true } && report.Steps != options.Spec.MaxSteps
                ? report.Evaluations.LastOrDefault(static one => one.IsBest)?.Step / (double)CrossValidation.StepsOf(options, data)
                : null;
        }
        finally
        {
            trainer.Optimizer?.Dispose();
        }
    }

    private static async Task<double?> LearnAsync(
        ILearnerTask task, TrainOptions options, nn.Module<Tensor, Tensor> model, TrainingData data, CancellationToken cancellationToken)
    {
        await using ProcessGroup alone = (await ProcessGroup.CreateInProcessAsync(1))[0];
        using ILearner learner = task.Start(new(DataChoice.ValuesOf(options.Spec), model, data, alone, null, null, cancellationToken));
        for (long step = 0; !learner.IsFinished && step < (options.Spec.MaxSteps ?? long.MaxValue); step++)
        {
            learner.Step();
            cancellationToken.ThrowIfCancellationRequested();
        }

        return learner.IsFinished ? learner.KeptSteps : null;
    }
}

/// <summary>What the model of one fold predicted for the fold's rows.</summary>
/// <param name="Predictions">The bytes of the float32 probabilities or numbers, row after row.</param>
/// <param name="Truth">The bytes of the float64 targets.</param>
/// <param name="Blocks">The rows' <see cref="RowKeys.Blocks"/>.</param>
/// <param name="Loss">The mean loss.</param>
/// <param name="Length">
/// How long the kept model was trained: a learner's steps, or the share of a network's schedule. Null without early stopping.
/// </param>
internal sealed record FoldResult(byte[] Predictions, byte[] Truth, byte[]? Blocks, double Loss, double? Length)
{
    /// <summary>The importance of a table's columns; only for the last fold, which by time has the most training rows.</summary>
    public ImportanceReport? Importance { get; init; }
}
