using Microsoft.Extensions.Logging;
using Skein.Training.Checkpointing;

namespace Skein.Training;

/// <content>What happens around the steps of a fit: evaluations, and who is told of what.</content>
public partial class Trainer<TBatch>
{
    private FitEvaluations? evaluations;
    private CommonModel? common;
    private Schedules? schedules;

    /// <summary>Measures the model in the course of each fit, and says what follows from it. Null: it is not measured.</summary>
    public Validation<TBatch>? Validation { get; init; }

    /// <summary>
    /// Called on the training thread after every evaluation within a fit, while the model is the one that was measured: the best one can be
    /// saved here, by a call on every rank.
    /// </summary>
    public Action<EvaluationInfo>? EvaluationCompleted { get; init; }

    /// <summary>Called on the training thread after every epoch, and after the evaluation that belongs to it.</summary>
    public Action<EpochInfo>? EpochCompleted { get; init; }

    /// <summary>Told of epochs, evaluations and the end of each fit, on the first rank only. Null: nothing is.</summary>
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
                $"the parameters are on the servers of {Strategy.GetType().Name}, which go on from the last ones: leave out " +
                $"{nameof(validation.KeepBest)}, and save the best model in {nameof(EvaluationCompleted)}");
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
            EvaluationCompleted?.Invoke(info);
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
