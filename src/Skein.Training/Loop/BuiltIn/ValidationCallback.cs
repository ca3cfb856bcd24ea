namespace Skein.Training;

/// <summary>Runs a fit's validations, stops it early when they no longer improve, and keeps the best model.</summary>
internal sealed class ValidationCallback<TBatch> : ITrainerCallback
{
    private readonly Validation<TBatch> settings;
    private readonly Evaluator<TBatch> evaluator;
    private readonly TrainerState state;

    /// <summary>Checks the settings, and restores the results of a resumed fit. Collective.</summary>
    public ValidationCallback(Validation<TBatch> settings, Evaluator<TBatch> evaluator, TrainerState state)
    {
        (this.settings, this.evaluator, this.state) = (settings, evaluator, state);
        state.Fit?.ConsensusModel?.Dispose();
        if (settings.KeepBest && ModuleTree.OfType<RemoteEmbedding>(state.Model).FirstOrDefault() is { } table)
        {
            throw new NotSupportedException(
                $"only the servers hold the table '{table.Spec.Name}', so the best model cannot be restored: do not set "
                + $"{nameof(settings.KeepBest)}, and save the best model in {nameof(Trainer.EvaluationCompleted)} instead");
        }

        TrainingSetupCheck.Check(
            state.Strategy, settings.Data, ("the number of steps between evaluations", settings.EverySteps),
            ("the patience", settings.Patience), ("the minimum change", settings.MinimumChange),
            ("whether larger is better", settings.LargerIsBetter), ("whether the best model is kept", settings.KeepBest));
        CommonModel = new ConsensusModel(state.Strategy, state.Model);
        Evaluations = new(settings.LargerIsBetter, settings.Patience, settings.MinimumChange, settings.Metric)
        {
            TotalSteps = state.Position.TotalSteps,
        };
        if (state.Resumed is not { } resumed) return;
        Evaluations.Restore(resumed);
        if (settings.KeepBest) CommonModel.LoadBest(resumed);
    }

    public required BatchNormCalibration<TBatch> Calibration { get; init; }

    public FitEvaluations Evaluations { get; }

    public ConsensusModel CommonModel { get; }

    // Each step is evaluated once, although both its epoch's end and its boundary may ask.
    private bool IsStepDue => state.Position.TotalSteps % settings.EverySteps == 0 && Evaluations.TotalSteps < state.Position.TotalSteps;

    /// <summary>Validates a model that has taken no step, if the settings include the ends.</summary>
    public void ValidateStart()
    {
        if (!settings.IncludesEnds || state.Position.TotalSteps > 0 || Evaluations.All.Count > 0) return;
        Validate(epoch: 0);
        state.Fit!.Tally.RestartClock();
    }

    /// <summary>Validates a last step that was not due, if the settings include the ends. Returns false if that is cancelled.</summary>
    public bool TryValidateEnd()
    {
        FitState fit = state.Fit!;
        if (!settings.IncludesEnds || fit.End == FitEnd.Cancellation || Evaluations.TotalSteps == state.Position.TotalSteps) return true;
        int epoch = state.Position.Epoch - (state.Position.Step == 0 ? 1 : 0);
        return CommonModel.Run(() => Evaluate(fit, epoch)) != FitEnd.Cancellation;
    }

    /// <summary>Before a resumed fit's first step, repeats a validation that a signal or a failure had interrupted.</summary>
    public void RepeatInterruptedValidation()
    {
        if (!state.IsContinuation || state.SharedWork is { HasJoinedLate: true }) return;
        bool isEpochEnd = state.Position.Step == 0;
        if (Evaluations.IsPatienceExhausted) state.Fit!.End = FitEnd.Patience;
        else if (settings.EverySteps is null ? isEpochEnd && Evaluations.TotalSteps < state.Position.TotalSteps : IsStepDue)
        {
            Validate(state.Position.Epoch - (isEpochEnd ? 1 : 0));
        }
    }

    public void OnEpochEnd(FitContext fit, EpochInfo epoch)
    {
        // A resume may repeat the end of an epoch that was validated before the failure.
        bool isRepeated = Evaluations.All.Count > 0 && Evaluations.TotalSteps >= state.Position.TotalSteps;
        if (settings.EverySteps is null ? !isRepeated : IsStepDue) Validate(epoch.Epoch);
    }

    public void OnStepBoundary(FitContext fit)
    {
        if (IsStepDue) Validate(fit.Position.Epoch);
    }

    public void OnFitEnd(FitContext fit, TrainingReport report)
    {
        if (settings.KeepBest && !state.Control.IsSavingToStop) fit.Strategy.Queue?.UpdateRejoinedRanks();
    }

    private void Validate(int epoch)
    {
        FitState fit = state.Fit!;
        if (fit.End is null) state.SharedWork?.Barrier();
        fit.End ??= CommonModel.Run(() => Evaluate(fit, epoch));
    }

    private FitEnd? Evaluate(FitState fit, int epoch)
    {
        Calibration.Run(fit.Steps);
        if (evaluator.Measure(settings.Data, fit.EvaluationToken, settings.Metric) is not { } report) return FitEnd.Cancellation;
        // All ranks decide by the first rank's value, whatever the function depends on.
        double value = state.Strategy.Gather([settings.Metric?.Compute(state.Strategy) ?? settings.Value(report)])[0][0];
        EvaluationInfo info = Evaluations.Add(fit.Steps, epoch, report, value);
        Evaluations.TotalSteps = state.Position.TotalSteps;
        if (info.IsBest) settings.Metric?.RecordBest();
        if (info.IsBest && settings.KeepBest) CommonModel.CaptureBest();
        state.Schedules.ReportMetric(value);
        foreach (ITrainerCallback callback in fit.Callbacks) callback.OnEvaluation(fit, info);
        // A rank that has rejoined lacks the earlier evaluations.
        bool isOver = Evaluations.IsPatienceExhausted;
        if (state.SharedWork is not null) isOver = state.Strategy.Gather([isOver ? 1 : 0])[0][0] > 0;
        if (isOver) return FitEnd.Patience;
        bool isStopRequested = state.AllReduceMax(fit.IsStopRequested ? 1 : 0) > 0;
        return isStopRequested ? FitEnd.Requested : null;
    }
}
