using System.Diagnostics;
using System.Runtime.InteropServices;
using Skein.Core;
using Skein.Training.Callbacks;
using Skein.Training.Data;
using Skein.Training.Loop.Sources;
using Skein.Training.Reports;
using Skein.Training.Strategies;

namespace Skein.Training.Loop;

/// <summary>
/// The training loop. A <see cref="BatchSource{TBatch}"/> supplies the batches, the <see cref="Strategy"/> runs each step, and callbacks
/// do everything else; <see cref="FitRunner{TBatch}"/> lists them in order.
/// </summary>
internal sealed class TrainingLoop<TBatch>(FitState fit, BatchSource<TBatch> source, OptimizerStep<TBatch> step)
{
    private readonly TrainerState state = fit.Trainer;

    /// <summary>Trains until the source is exhausted, or until a rank requests a stop or a resize.</summary>
    public void Run()
    {
        fit.Clock.ReadAndReset();
        try
        {
            while (fit.IsRunning && source.HasNextEpoch(fit))
            {
                RunEpoch();
                if (!source.IsEpochComplete) break;
                EndEpoch();
                ReachBoundary();
            }
        }
        catch
        {
            SettleAfterFailure();
            throw;
        }
    }

    // The state may be saved after a failure, so a divergence in the last completed step must replace the later error.
    private void SettleAfterFailure()
    {
        try
        {
            fit.Settle();
        }
        catch (Exception error) when (error is not DivergenceException)
        {
            // After a device error every CUDA call fails, and only the first error names the cause.
        }
    }

    private void RunEpoch()
    {
        fit.Tally.BeginEpoch(state.Position.Step);
        fit.Clock.Enter(StepPhase.Data);
        foreach (StepSamples<TBatch> samples in source.ReadEpoch(fit))
        {
            fit.Clock.Enter(StepPhase.Other);
            if (fit.SkipsNextStep) SkipStep(samples);
            else RunStep(samples);
            // The boundary of an epoch's last step comes after the epoch's end, so that a checkpoint includes it.
            if (source.IsEpochComplete) break;
            ReachBoundary();
            if (!fit.IsRunning) break;
            fit.Clock.Enter(StepPhase.Data);
        }

        fit.Clock.Enter(StepPhase.Other);
        fit.Settle();
    }

    private void RunStep(StepSamples<TBatch> samples)
    {
        step.Batch.MoveTo(samples);
        foreach (ITrainerCallback callback in fit.Callbacks) callback.OnStepStart(fit);
        step.Batch.Requests = fit.ReadLocalRequests();
        long start = Stopwatch.GetTimestamp();
        TimeSpan waitedBefore = state.Strategy.CommunicationTime;
        state.Schedules.BeginStep(step.Optimizer, source.JobPosition);

        (StepOutcome outcome, int localSamples) = source.Train(fit, step);

        source.Advance(samples);
        TimeSpan elapsed = Stopwatch.GetElapsedTime(start);
        StepInfo info = CreateStepInfo(outcome, localSamples, elapsed, state.Strategy.CommunicationTime - waitedBefore);
        // Callbacks compare the ranks' own losses, which means nothing if the ranks' samples differ by design, as ranges of sorted data do.
        if (!samples.IsComparable) info = info with { OwnLoss = null };
        if (step.ReadNumbers is { } read)
        {
            ReportLate(new LateReport(info, outcome, samples.IsComparable ? read : () => read() with { OwnLoss = null }));
        }
        else
        {
            fit.Tally.Add(outcome, samples.GlobalCount);
            foreach (ITrainerCallback callback in fit.Callbacks) EndStep(callback, info);
        }

        state.Metrics.Clear();
        state.Schedules.EndStep(source.JobPosition, outcome.Loss);
        if (outcome.Stop) fit.SynchronizeRequests();
    }

    private void ReportLate(LateReport report)
    {
        fit.Unsettled = report;
        foreach (ITrainerCallback callback in fit.Callbacks)
        {
            if (callback is not IStepReporter) EndStep(callback, report.Info);
        }

        report.Info = report.Info with { Metrics = fit.Metrics };
        if (report.IsRead) fit.Settle();
    }

    private void EndStep(ITrainerCallback callback, StepInfo info)
    {
        try
        {
            callback.OnStepEnd(fit, info with { Metrics = fit.Metrics });
        }
        catch (ExternalException error) when (state.Strategy.ShardsParameters && MissingWeights.MayHaveCaused(error))
        {
            throw MissingWeights.ErrorOfCallback(error);
        }
    }

    private void SkipStep(StepSamples<TBatch> samples)
    {
        fit.Settle();
        state.Schedules.BeginStep(step.Optimizer, source.JobPosition);
        bool hasRequests = source.Skip(fit, step);
        source.Advance(samples);
        state.Schedules.EndStep(source.JobPosition, double.NaN);
        // The time spent reading the skipped samples must not count towards the next step.
        fit.Clock.ReadAndReset();
        if (hasRequests) fit.SynchronizeRequests();
    }

    private void EndEpoch()
    {
        var epoch = new EpochInfo(state.Position.Epoch, fit.Steps, fit.Tally.EpochLoss);
        fit.CompletedEpochs++;
        state.Position = state.Position.AtEpoch(epoch.Epoch + 1);
        // Asynchronous workers record the samples that they train ahead of the position, for a resume to skip. This epoch's are now behind.
        state.Strategy.TrainedAhead.Forget(epoch.Epoch);
        state.Schedules.EndEpoch(source.JobPosition);
        if (state.Schedules.DependsOnTrainingLoss(validates: fit.Evaluations is not null))
        {
            double loss = state.SharedWork?.AverageLoss(epoch.Loss) ?? epoch.Loss;
            state.Schedules.ReportMetric(loss);
        }

        foreach (ITrainerCallback callback in fit.Callbacks) callback.OnEpochEnd(fit, epoch);
    }

    private void ReachBoundary()
    {
        foreach (ITrainerCallback callback in fit.Callbacks) callback.OnStepBoundary(fit);
        fit.ThrowDeferredError();
    }

    private StepInfo CreateStepInfo(StepOutcome outcome, int localSamples, TimeSpan elapsed, TimeSpan waited)
    {
        StepPhases phases = fit.Clock.ReadAndReset();
        LocalGradient? gradient = step.Batch.LocalNorm.ReadAndReset(state.Strategy.ModelPart);
        StepInfo info = state.Strategy.WithMeasurements(new StepInfo(
            fit.Steps, state.Position.Epoch, outcome.Loss, step.Batch.GlobalSize, step.Optimizer.ParamGroups.First().LearningRate,
            step.GradientNorm, elapsed - waited, waited)
        {
            Phases = phases,
            // The step's time as a multiple of the predicted time; null without a prediction.
            TimesPlanned = phases.Total / fit.PlannedStepTime,
            OwnLossIsFinite = step.Batch.Losses.AreFinite,
            OwnLoss = step.Batch.Losses.Mean,
            OwnSamples = localSamples,
            LocalGradient = source.HasComparableGradients ? gradient : null,
        });
        state.Metrics.SetAll(info.Metrics);
        if (state.Scaler is { } scaler) state.Metrics.Set("loss_scale", scaler.Scale);
        return info;
    }
}
