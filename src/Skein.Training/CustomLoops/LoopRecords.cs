using Skein.Training.Callbacks;
using Skein.Training.Loop;
using Skein.Training.Loop.BuiltIn;
using Skein.Training.Recording;
using Skein.Training.Reports;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Counts the steps of a <see cref="DistributedLoop"/>, and reports them to the same callbacks as a <see cref="Trainer"/>: telemetry, the
/// run's recorder, and the check for non-finite weights.
/// </summary>
/// <param name="fit">The state that the callbacks see.</param>
/// <param name="position">The program's position in its loops.</param>
/// <param name="metrics">The program's metrics that have not been recorded yet.</param>
internal sealed class LoopRecords(FitState fit, LoopPosition position, LoggedMetrics metrics)
{
    public const string DivergenceRemedy = "lower the learning rate, or clip the gradients";

    private readonly TrainerState state = fit.Trainer;
    private ITrainerCallback[]? callbacks;
    private ITrainerCallback? recorder;

    // The latest step, and whether the recorder has yet to get it. It waits for the metrics that the program logs after its Step.
    private StepInfo? latest;
    private bool isLatestPending;

    /// <summary>Begins an epoch, or continues it after a resume.</summary>
    public void BeginEpoch(int epoch)
    {
        if (state.Position.Epoch != epoch) state.Position = state.Position.AtEpoch(epoch);
        fit.Tally.BeginEpoch(state.Position.Step);
    }

    public void BeginStep()
    {
        Flush();
        foreach (ITrainerCallback callback in callbacks ??= StartCallbacks()) callback.OnStepStart(fit);
    }

    /// <summary>Advances the training position, and reports the step to the callbacks.</summary>
    /// <param name="loss">The mean loss of the global batch.</param>
    /// <param name="step">The first optimizer's step.</param>
    /// <param name="sizes">The local and global batch sizes.</param>
    public void EndStep(float loss, LossStep step, BatchSizes sizes)
    {
        StepInfo info = Advance(loss, step.Optimizer, step.GradientNorm, sizes) with
        {
            OwnLoss = step.LocalLoss,
            OwnLossIsFinite = double.IsFinite(step.LocalLoss ?? 0),
            LocalGradient = step.ConsumeLocalGradient(),
        };
        Report(info);
    }

    /// <summary>Like <see cref="EndStep"/>, for a step that the program has taken itself, and whose loss it may have logged.</summary>
    public void EndProgramStep(ProgramUpdates updates, BatchSizes sizes) =>
        Report(Advance((float?)updates.Loss, state.Optimizer.Current!, updates.GradientNorm, sizes));

    private StepInfo Advance(float? loss, optim.Optimizer optimizer, double? gradientNorm, BatchSizes sizes)
    {
        state.Position = state.Position.Next(sizes.Global);
        if (loss is { } known) fit.Tally.Add(new StepOutcome(known, Stop: false), Math.Max(1, sizes.Global));
        else fit.Tally.AddSamples(sizes.Global);
        StepPhases phases = fit.Clock.ReadAndReset();
        double rate = optimizer.ParamGroups.First().LearningRate;
        TimeSpan computing = phases.Forward + phases.Backward + phases.Optimizer;
        return new StepInfo(fit.Steps, state.Position.Epoch, loss ?? 0, sizes.Global, rate, gradientNorm, computing, phases.Communication)
        {
            LacksLoss = loss is null,
            Phases = phases,
            OwnSamples = sizes.Local,
            Metrics = metrics.Values,
        };
    }

    private void Report(StepInfo info)
    {
        state.Membership?.OnStepEnd(fit, info);
        latest = info;
        isLatestPending = true;
        foreach (ITrainerCallback callback in callbacks!)
        {
            if (callback != recorder) callback.OnStepEnd(fit, info);
        }
    }

    /// <summary>Records the latest step with the metrics so far, unless it is already recorded.</summary>
    public void Flush()
    {
        if (!isLatestPending) return;
        isLatestPending = false;
        latest = latest!.Value with { Metrics = metrics.Values };
        metrics.Clear();
        recorder?.OnStepEnd(fit, latest.Value);
        recorder?.OnStepBoundary(fit);
    }

    /// <summary>Reports the end of training to the callbacks, which write the run's summary. Collective.</summary>
    public TrainingReport End(FitEnd end)
    {
        FlushLastMetrics();
        TrainingReport report = fit.Report(fit.Steps, state.Position.Epoch, end);
        // A finished run that is resumed takes no step, but still has a model and a summary.
        if (fit.Steps > 0) callbacks ??= StartCallbacks();
        foreach (ITrainerCallback callback in callbacks ?? []) callback.OnFitEnd(fit, report);
        return report;
    }

    public void Interrupt(Exception? error)
    {
        FlushLastMetrics();
        foreach (ITrainerCallback callback in fit.Callbacks.Concat(callbacks ?? [])) callback.OnFitInterrupted(fit, error);
    }

    // No step will carry the metrics from after the loops, so the last step is recorded again. Readers use a step's last line.
    private void FlushLastMetrics()
    {
        Flush();
        if (latest is not { } step || metrics.Values.Count == 0) return;
        foreach ((string name, double value) in step.Metrics.ExceptBy(metrics.Values.Keys, static metric => metric.Key))
        {
            metrics.Set(name, value);
        }

        isLatestPending = true;
        Flush();
    }

    // Deferred to the first step, because only then are the batch size and the lengths of the loops known.
    private ITrainerCallback[] StartCallbacks()
    {
        // The planned number of steps is the product of the lengths of the enclosing loops; null if any length is unknown.
        int epochs = Math.Max(1, state.Position.Epoch);
        long? iterations = 1;
        for (LoopLevel level = position.Current; level.Parent is not null; level = level.Parent)
        {
            iterations *= level.Length;
            if (level.Kind == LoopKind.Epochs) epochs = (int)level.Length!;
        }

        bool stepsInEveryIteration = position.Current.Index == 0 && position.Current.Kind is LoopKind.Steps or LoopKind.Batches;
        fit.Plan(epochs, stepsInEveryIteration && position.Current.Depth > 0 ? iterations : null);
        fit.BatchSize = position.BatchSizes?.Global ?? 0;
        recorder = ProgramRecorder.For(fit) ?? (ITrainerCallback?)ShardedModelGather.For(fit);
        ITrainerCallback?[] all =
            [new TelemetryCallback(null), new InstrumentsCallback(), recorder, new FiniteWeightsCallback(DivergenceRemedy)];
        ITrainerCallback[] started = [.. all.OfType<ITrainerCallback>()];
        foreach (ITrainerCallback callback in started) callback.OnFitStart(fit);
        return started;
    }
}
