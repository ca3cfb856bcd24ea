using Skein.Core;
using Skein.Core.Memory;
using Skein.Training.Checkpointing;
using Skein.Training.Kernels.Products;
using Skein.Training.Kernels.Updates;
using Skein.Training.Loop.BuiltIn;
using Skein.Training.Loop.Sources;
using Skein.Training.Recording;
using Skein.Training.Strategies;
using Skein.Training.Telemetry;

namespace Skein.Training.Loop;

/// <summary>
/// Implements one call of <c>FitAsync</c>: attaches the model, restores any checkpoint, creates the callbacks, runs the
/// <see cref="TrainingLoop{TBatch}"/>, and builds the report. Collective.
/// </summary>
internal sealed class FitRunner<TBatch>(Trainer<TBatch> trainer, BatchSource<TBatch> source, int epochs)
{
    private readonly TrainerState state = trainer.Core;
    private readonly BatchNormCalibration<TBatch> calibration = new(trainer.Core, source, trainer.Objective);

    /// <summary>Runs the fit.</summary>
    /// <param name="mayResize">Whether the caller re-forms the process group when new ranks are waiting.</param>
    /// <param name="cancellationToken">This rank's cancellation token.</param>
    /// <returns>The report; null if all ranks paused after the same step so that new ranks can join.</returns>
    /// <exception cref="TrainingCanceledException">Some rank's token was cancelled.</exception>
    public TrainingReport? Run(bool mayResize, CancellationToken cancellationToken)
    {
        state.SharedWork = null;
        source.Open();
        using var closing = new OnDispose(source.Close);
        CheckPrecision();
        state.Attach();
        state.AttachAverages();
        using TrainingCheckpoints? storage = state.Checkpoints.Open();
        source.CheckSettingsMatch(
            ("the number of epochs", epochs), ("the validation", trainer.Validation is null ? null : "given"),
            ("the mixed precision", trainer.MixedPrecision), ("the balancing", state.Balancer.Mode),
            ("the steps to skip", state.SkippedSteps.Format()));

        using var modes = TrainingModes.Train(state.Model);
        // Sharding has freed the other ranks' parts of the parameters. The gaps are too small to reuse, so return them to the OS.
        if (state.Strategy.ShardsParameters) NativePages.TrimHeap();
        state.PrepareOptimizer();
        trainer.Objective.Begin(state.Strategy);
        state.Replicas.VerifyAgain();
        if (state.SkipCompletedFit(epochs) is { } completed) return completed;

        using ModuleSpans? modules = ModuleSpans.Of(state.Model);
        var clock = new StepClock(state.Strategy, modules);
        StepBatch<TBatch> batch = CreateBatch(clock);
        using AnomalyWatch? anomalies = trainer.DetectAnomaly ? new AnomalyWatch(state.Model, batch, state.Strategy.Rank) : null;
        batch.Anomalies = anomalies;
        ValidationCallback<TBatch>? validation =
            trainer.Validation is { } settings ? new(settings, trainer.Evaluator, state) { Calibration = calibration } : null;

        FitProgress progress = source.Start(epochs);
        state.Schedules.AdvanceTo(state.Optimizer.Current!, source.JobPosition);
        state.Strategy.ObstacleToLocalSteps = FindObstacleToLocalSteps();
        // A job's built-in model has chosen its library already.
        ProductWatch? products = state.FusesOperators ? null : ProductWatch.For(state.Model);
        var fit = new FitState(state, epochs, progress, new FitTally(state.Strategy, trainer.Objective.IsSum), clock, cancellationToken)
        {
            Evaluations = validation?.Evaluations,
            ConsensusModel = validation?.ConsensusModel,
            PlannedStepTime = trainer.PlannedStep,
            MayResize = mayResize,
            BatchSize = trainer.BatchSize,
            Seed = trainer.Seed,
            ListCpuKernels = () => products is { HasChosenOneDnn: true } ? [ProductWatch.Name] : [],
        };
        // Ranks that draw from one shuffled dataset have alike statistics.
        bool mayDisagree = !source.MixesSamples && source.EndsTogether && SyncBatchNormCallback.Suits(state.Strategy, state.Model);
        using SyncBatchNormCallback? syncBatchNorm = mayDisagree ? new(state, batch, clock) : null;
        fit.Callbacks = CreateCallbacks(fit, batch, modules, syncBatchNorm, validation);
        using RoundedWeights? rounded = CreateRoundedWeights();
        return Train(fit, CreateStep(fit, batch, products, syncBatchNorm, rounded), validation);
    }

    /// <summary>Returns the copies for a job whose weights are whole on each GPU, and change only in the update. Collective.</summary>
    private RoundedWeights? CreateRoundedWeights()
    {
        bool isMixedOnGpu = state.Device.type == TorchSharp.DeviceType.CUDA && trainer.MixedPrecision?.Type == TorchSharp.torch.bfloat16;
        if (!state.FusesOperators || !isMixedOnGpu || state.Strategy is not (SingleProcess or DataParallel)) return null;
        bool lacksKernel = state.Strategy.Trained is not [var first, ..] || !CudaAdam.Suits(first);
        return new RoundedWeights(fusesUpdate: state.AllReduceMax(lacksKernel ? 1 : 0) == 0);
    }

    /// <summary>Returns the callbacks in calling order.</summary>
    private ITrainerCallback[] CreateCallbacks(
        FitState fit, StepBatch batch, ModuleSpans? modules, SyncBatchNormCallback? syncBatchNorm, ValidationCallback<TBatch>? validation)
    {
        bool hasRecorder = trainer.Callbacks.OfType<IRunRecorder>().Any();
        ITrainerCallback?[] callbacks =
        [
            new LastBatchCallback(batch, trainer.BatchSize), trainer.RandomPerRank ? new RankSeedCallback(trainer.Seed) : null,
            state.Membership, new FaultCallback(batch, trainer.Slowdown), state.Replicas, state.Balancer, new TelemetryCallback(modules),
            new InstrumentsCallback(), syncBatchNorm, validation,
            trainer.Logger is { } logger && state.Strategy.IsMain ? new LoggerCallback(logger) : null,
            .. trainer.Callbacks,
            new DelegateCallback(trainer.StepCompleted, trainer.EvaluationCompleted, trainer.EpochCompleted),
            hasRecorder ? null : ProgramRecorder.For(fit) ?? (ITrainerCallback?)ShardedModelGather.For(fit),
            state.DivergenceRemedy is { } remedy ? new FiniteWeightsCallback(remedy) : null,
            state.Checkpoints,
        ];
        return [.. callbacks.OfType<ITrainerCallback>()];
    }

    /// <summary>Returns why the strategy must not switch to local SGD in this fit; null if it may.</summary>
    private string? FindObstacleToLocalSteps()
    {
        if (!source.MixesSamples) return "local steps need ranks that draw from one shuffled dataset, or equal shards of shuffled images";
        // During local steps the ranks have different losses, and would lower their learning rates at different times.
        bool followsLoss = state.Schedules.DependsOnTrainingLoss(validates: trainer.Validation is not null);
        return followsLoss ? "local steps need a learning rate that does not follow the training loss" : null;
    }

    private void CheckPrecision()
    {
        if (state.Scaler is null) return;
        LossScaler.CheckSupport(state.Strategy);
        if (!trainer.DetectAnomaly) return;
        throw new NotSupportedException(
            $"{nameof(trainer.DetectAnomaly)} would report the overflows that float16 loss scaling expects: use bfloat16 or float32");
    }

    private TrainingReport? Train(FitState fit, OptimizerStep<TBatch> step, ValidationCallback<TBatch>? validation)
    {
        TrainingReport? report;
        try
        {
            state.StartFit(fit);
            validation?.ValidateStart();
            validation?.RepeatInterruptedValidation();
            new TrainingLoop<TBatch>(fit, source, step).Run();
            report = fit.IsResizing ? PrepareResize() : Complete(fit, validation);
        }
        catch (Exception error)
        {
            source.Rewind(fit, error);
            foreach (ITrainerCallback callback in fit.Callbacks) callback.OnFitInterrupted(fit, error);
            if (error is DivergenceException diverged && state.Checkpoints.AddRollbackAdvice(diverged) is { } advised) throw advised;
            throw;
        }

        foreach (ITrainerCallback callback in fit.Callbacks)
        {
            if (report is null) callback.OnFitInterrupted(fit, null);
            else callback.OnFitEnd(fit, report);
        }

        // Not before the fit's last collective, after whose failure an elastic job repeats this fit.
        if (report is not null) state.NextFitStart = source.NextFitStart;
        if (report is { End: FitEnd.Cancellation })
        {
            throw new TrainingCanceledException(
                $"training was cancelled after step {fit.Steps}", report, state.Checkpoints.SavedStep, fit.CancellationToken);
        }

        if (report is not null) state.History.Add(new EndedFit(epochs, report.End, state.NextFitStart));
        return report;
    }

    private TrainingReport? PrepareResize()
    {
        // The next generation copies one rank's replica to all ranks, so the replicas must be verified first.
        state.Replicas.Verify();
        state.Checkpoints.Current?.Wait();
        return null;
    }

    private TrainingReport Complete(FitState fit, ValidationCallback<TBatch>? validation)
    {
        source.Finish(fit);
        // Save before the strategy's CompleteFit, because a resumed fit calls CompleteFit again.
        state.Checkpoints.SaveFinal(fit);
        // Validate after the save, so that a fit that is resumed with more steps has the same validations as an uninterrupted fit.
        if (validation?.TryValidateEnd() == false)
        {
            fit.End = FitEnd.Cancellation;
            state.Checkpoints.SaveFinal(fit);
        }

        // Batch norm is not recalibrated in a cancelled fit, which must end within its grace period, nor for the best model, which was
        // calibrated for its validation.
        bool calibrates = fit.End != FitEnd.Cancellation && !HasBestModel(fit);
        state.Strategy.CompleteFit(calibrates ? () => calibration.Run(fit.Steps) : null);
        // After a failed save, the supervisor tries again, and needs the last step's weights instead of the best ones.
        bool savesAgain = state.Control is { IsSupervised: true, IsSavingToStop: true } && state.Checkpoints.SavedStep is null;
        if (!savesAgain) fit.ConsensusModel?.RestoreBest();
        if (fit.End != FitEnd.Cancellation && state.DivergenceRemedy is { } remedy) state.Strategy.CheckFinite(remedy);

        bool isAtLimit = fit.Steps == trainer.MaxSteps || fit.Position.TotalSteps >= state.Budget?.EndStep;
        FitEnd end = fit.End ?? (isAtLimit && fit.CompletedEpochs < epochs ? FitEnd.MaxSteps : FitEnd.Epochs);
        return fit.Report(fit.Steps, fit.CompletedEpochs, end);
    }

    /// <summary>Returns whether any rank has captured a best model. A rank that has joined late may not have it. Collective.</summary>
    private bool HasBestModel(FitState fit)
    {
        if (fit.ConsensusModel is not { } model) return false;
        if (state.Strategy.Queue?.Elastic is null) return model.HasBest;
        return state.AllReduceMax(model.HasBest ? 1 : 0) > 0;
    }

    private StepBatch<TBatch> CreateBatch(StepClock clock) => new(trainer.Objective)
    {
        Trained = state.Optimizer.WithGradients,
        JointRanks = state.Strategy.JointRanks,
        KeepsSparseGradients = state.Strategy.KeepsSparseGradients,
        Collectives = { AreCalled = state.CallsCollectives },
        Clock = clock,
        Precision = trainer.MixedPrecision is { } mixed ? (mixed.Type, state.Device.type) : null,
        Scaler = state.Scaler,
        LossRead = state.LossRead,
    };

    private OptimizerStep<TBatch> CreateStep(
        FitState fit, StepBatch<TBatch> batch, ProductWatch? products, SyncBatchNormCallback? syncBatchNorm, RoundedWeights? rounded)
    {
        BackwardFailure?[] failures = [.. BackwardFailure.Of(state.Model), batch.Anomalies?.Failure, syncBatchNorm?.Failure];
        return new(state.Strategy, state.Optimizer.Current!, state.Optimizer.Optimized, batch)
        {
            MaxGradientNorm = trainer.MaxGradientNorm,
            MaxGradientValue = trainer.MaxGradientValue,
            FusesOperators = state.FusesOperators,
            OneDnn = state.Device.type == TorchSharp.DeviceType.CPU ? OneDnnMatmul.For(state.Model) : null,
            Products = products,
            RoundedWeights = rounded,
            Failures = [.. failures.OfType<BackwardFailure>()],
            BeforeUpdate = state.Membership is { } membership ? membership.BeforeUpdate : fit.Settle,
            RunsAheadOf = trainer.DetectAnomaly ? null : LateReport.FindGpu(state, trainer.Callbacks),
        };
    }
}
