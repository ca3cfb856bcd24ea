using Skein.Collectives;
using Skein.Training;
using Skein.Training.Recording;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Fits the preprocessing and the model of one fold, alone or with a group, and predicts the fold's rows.</summary>
internal static class FoldFit
{
    /// <exception cref="UsageException">The fold's training rows are not enough to learn from.</exception>
    public static async Task<FoldResult> RunAsync(
        TrainOptions job, int fold, ProcessGroup? group, Device device, CancellationToken cancellationToken)
    {
        TrainOptions options = (job.Unsized ?? job) with { StrategyKind = SingleTraining.Kind, WorldSize = 1, Compression = null };
        // To the job, all of a fold's time is part of the fit.
        options = options with { Phases = new() };
        options = await WorkerData.LoadAsync(JobResolver.PrepareData(options, group, fold), cancellationToken);
        using TaskData data = options.Data!;
        using nn.Module<Tensor, Tensor> model = data.CreateModel(options.Model).MoveTo(device);
        (double? length, double? loss) = options.Network is null
            ? (await LearnAsync(data, options.Spec.MaxSteps, model, group, cancellationToken), null)
            : await TrainAsync(options, model, group, cancellationToken);
        if (!double.IsFinite(loss ?? 0))
        {
            throw new UsageException(
                $"the loss of fold {fold + 1} is NaN or infinite: lower --learning-rate, which is {options.LearningRate}");
        }

        if (options.Precision == "bf16") model.to(ScalarType.Float32);
        model.eval();
        var context = new ScoreContext(data, data.Describe(options.Model), model, SharedReading.Of(group));
        return FoldResult.Of(context, loss, length, OutOfFold.IntervalOf(job.Data!));
    }

    /// <summary>Returns the number of steps in a <see cref="FoldResult.Length"/> of 1: for a network, those of all epochs.</summary>
    public static double UnitOfLength(TrainOptions options) =>
        options.Network is null ? 1 : options.Epochs * ((options.Data!.Rows + options.BatchSize - 1L) / options.BatchSize);

    private static async Task<(double? Length, double? Loss)> TrainAsync(
        TrainOptions options, nn.Module<Tensor, Tensor> model, ProcessGroup? group, CancellationToken cancellationToken)
    {
        TrainingData data = options.Data!.Splits!;
        if (options.Precision == "bf16") DeferredWeights.Cast(model, ScalarType.BFloat16);
        LoraSettings.Apply(options.Lora, model);
        using GradualPruning? pruning = options.Spec.Sparsity is { } sparsity ? new(sparsity) : null;
        var trainer = new Trainer(model, parameters => OptimizerChoice.Create(options, parameters), options.Workload.Objective)
        {
            Strategy = group is null ? new SingleProcess() : new DataParallel(group),
            BatchSize = options.BatchSize,
            GradientAccumulation = options.GradientAccumulation,
            MaxSteps = options.Spec.MaxSteps,
            MaxGradientNorm = options.Defaults!.MaxGradientNorm,
            Seed = options.Seed,
            LearningRate = ScheduleSettings.Of(options, data.Train.Count),
            MixedPrecision = PrecisionSettings.MixedOf(options.Precision),
            Validation = NetworkFit.ValidationOf(options, data),
            Callbacks = pruning is null ? [new NoRecorder()] : [pruning, new NoRecorder()],
        };
        // The caller refuses a fold that has diverged, and names it.
        trainer.Core.DivergenceRemedy = null;
        trainer.Core.MemoryRemedy = capacity => MemoryAdvice.ForFullGpu(options, capacity);
        using Strategy strategy = trainer.Strategy;
        try
        {
            TrainingReport report = await trainer.FitAsync(data.Train, options.Epochs, cancellationToken);
            bool stoppedEarly = trainer.Validation is { KeepBest: true } && report.Steps != options.Spec.MaxSteps;
            return (
                stoppedEarly ? report.Evaluations.LastOrDefault(static one => one.IsBest)?.Step / UnitOfLength(options) : null,
                (await trainer.EvaluateAsync(data.Test, cancellationToken)).Loss);
        }
        finally
        {
            trainer.Optimizer?.Dispose();
        }
    }

    /// <summary>Fits the model of a task with a learner, and returns the steps that it keeps; null if it is unfinished.</summary>
    public static async Task<double?> LearnAsync(
        TaskData data, long? mostSteps, nn.Module<Tensor, Tensor> model, ProcessGroup? group, CancellationToken stopping)
    {
        await using ProcessGroup? alone = group is null ? (await ProcessGroup.CreateInProcessAsync(1))[0] : null;
        using ILearner learner = data.Task.Fit(new(data, model, group ?? alone!, null, stopping));
        for (long step = 0; !learner.IsFinished && step < (mostSteps ?? long.MaxValue); step++)
        {
            learner.Step();
            bool[] stops = SharedReading.Of(group).Concat(stopping.IsCancellationRequested);
            if (stops.Contains(true)) throw new OperationCanceledException(stopping);
        }

        return learner.IsFinished ? learner.KeptSteps : null;
    }

    // Under a launcher, a trainer without a recorder writes its metrics and its model into the run directory, as a user's program would.
    private sealed class NoRecorder : IRunRecorder;
}
