using Microsoft.Extensions.Logging;
using Skein.Training.Checkpointing;

namespace Skein.Training;

/// <content>What happens around the steps of a fit: evaluations, and who is told of what.</content>
public partial class Trainer<TBatch>
{
    private FitEvaluations? evaluations;
    private CommonModel? common;
    private Schedules? schedules;

    /// <summary>The validation to run during each fit, with its early-stopping settings. Null disables validation.</summary>
    public Validation<TBatch>? Validation { get; init; }

    /// <summary>
    /// Called on the training thread after every validation, while the model still has the evaluated parameters. To save the best model
    /// here, make the call on every rank.
    /// </summary>
    public Action<EvaluationInfo>? EvaluationCompleted { get; init; }

    /// <summary>Called on the training thread after every epoch, following that epoch's validation.</summary>
    public Action<EpochInfo>? EpochCompleted { get; init; }

    /// <summary>An optional logger for epochs, evaluations and the end of each fit. Only the main rank logs.</summary>
    public ILogger? Logger { get; init; }

    private Schedules Schedules => schedules ??= new Schedules(Scheduler, EpochScheduler);

    /// <summary>Frees the best model of a fit that was broken off, which an elastic training has carried over by now.</summary>
    internal void ForgetBest() => common?.Dispose();

    private IEnumerable<StateTensor> ValidationState() => evaluations is null ? [] : [evaluations.State(), .. common!.State()];

    private void BeginValidation()
    {
        if (Validation is not { } validation) return;
        ForgetBest();
        if (validation.KeepBest && Strategy is IServedModel)
        {
            throw new NotSupportedException(
                $"{Strategy.GetType().Name} keeps the parameters on its servers, so the best model cannot be restored: do not set "
                + $"{nameof(validation.KeepBest)}, and save the best model in {nameof(EvaluationCompleted)} instead");
        }

        TrainingAgreement.Check(
            Strategy, validation.Data, ("the number of steps between evaluations", validation.EverySteps),
            ("the patience", validation.Patience), ("the minimum change", validation.MinimumChange),
            ("whether larger is better", validation.LargerIsBetter), ("whether the best model is kept", validation.KeepBest));
        common = CommonModel.Of(Strategy, model);
        evaluations = new(validation.LargerIsBetter, validation.Patience, validation.MinimumChange) { TotalSteps = Position.TotalSteps };
        if (resumed is null) return;
        evaluations.Restore(resumed);
        if (validation.KeepBest) common.Keep(resumed);
    }

    /// <summary>Before the first step of a fit that goes on: makes up for the evaluation that a signal or a loss has broken off.</summary>
    /// <returns>Why the fit is over already; null if it is not.</returns>
    private FitEnd? CatchUp(long steps, CancellationToken cancellationToken)
    {
        if (!goesOn || evaluations is null) return null;
        if (evaluations.IsOver) return FitEnd.Patience;
        bool isDue = Validation!.EverySteps is { } every ? Position.TotalSteps % every == 0 : Position.Step == 0;
        return isDue && evaluations.TotalSteps < Position.TotalSteps
            ? Validate(steps, Position.Epoch - (Position.Step == 0 ? 1 : 0), cancellationToken)
            : null;
    }

    /// <summary>After a step that goes on.</summary>
    /// <returns>Why the fit is to end; null if it is not.</returns>
    private FitEnd? EndStep(long steps, CancellationToken cancellationToken) =>
        Validation?.EverySteps is { } every && Position.TotalSteps % every == 0
            ? Validate(steps, Position.Epoch, cancellationToken)
            : null;

    /// <summary>After an epoch.</summary>
    /// <param name="loss">Its mean.</param>
    /// <param name="steps">Of the fit, so far.</param>
    /// <param name="end">Why the fit is to end; null if it is not.</param>
    /// <param name="cancellationToken">This rank's.</param>
    /// <returns>The same, or what has come up.</returns>
    private FitEnd? EndEpoch(double loss, long steps, FitEnd? end, CancellationToken cancellationToken)
    {
        var epoch = new EpochInfo(Position.Epoch, steps, loss);
        Position = Position.AtEpoch(Position.Epoch + 1);
        Schedules.EndEpoch(Position);
        if (Validation is null) Schedules.Measured(epoch.Loss);
        else if (Validation.EverySteps is null && end is null) end = Validate(steps, epoch.Epoch, cancellationToken);
        if (Strategy.IsMain) Logger?.LogInformation("epoch {Epoch}: loss {Loss:0.0000} after {Steps} steps", epoch.Epoch, loss, steps);
        foreach (ITrainerCallback callback in active) callback.OnEpochEnd(context!, epoch);
        EpochCompleted?.Invoke(epoch);
        return end;
    }

    private FitEnd? Validate(long steps, int epoch, CancellationToken cancellationToken)
    {
        return common!.Run(Measured);

        FitEnd? Measured()
        {
            if (Measure(Validation!.Data, cancellationToken) is not { } report) return FitEnd.Cancellation;
            // All ranks decide by one number, whatever the function looks at.
            double value = Strategy.Gather([Validation.Value(report)])[0][0];
            EvaluationInfo info = evaluations!.Add(steps, epoch, report, value);
            evaluations.TotalSteps = Position.TotalSteps;
            if (info.IsBest && Validation.KeepBest) common.Keep();
            Schedules.Measured(value);
            string best = info.IsBest ? ", the best so far" : "";
            if (Strategy.IsMain) Logger?.LogInformation("evaluation after {Steps} steps: {Value:0.0000}{Best}", steps, value, best);
            foreach (ITrainerCallback callback in active) callback.OnEvaluation(context!, info);
            EvaluationCompleted?.Invoke(info);
            if (Callbacks.Count > 0 && LargestOfRanks(context!.IsStopRequested ? 1 : 0) > 0) return FitEnd.Requested;
            return evaluations.IsOver ? FitEnd.Patience : null;
        }
    }

    /// <summary>After the last step, when all ranks have the final model.</summary>
    private void EndValidation(FitEnd end, long steps)
    {
        common?.Restore();
        if (Strategy.IsMain) Logger?.LogInformation("the fit ended after {Steps} steps ({End})", steps, end);
    }
}
