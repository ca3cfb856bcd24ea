namespace Skein.Training.Loop.BuiltIn;

/// <summary>
/// Runs a fit's validations, stops the fit early when the monitored metric no longer improves, and captures the best model.
/// </summary>
/// <remarks>
/// <see cref="OnEpochEnd"/> or <see cref="OnStepBoundary"/> starts the regular validations. The fit also calls <see cref="ValidateStart"/>
/// and <see cref="RepeatInterruptedValidation"/> before its first step, and <see cref="TryValidateEnd"/> after its last. All of them end in
/// <see cref="Evaluate"/>. <c>Evaluations.TotalSteps</c> is the step of the latest validation, and prevents a second one of that step.
/// </remarks>
internal sealed class ValidationCallback<TBatch> : ITrainerCallback
{
    private readonly Validation<TBatch> settings;
    private readonly Evaluator<TBatch> evaluator;
    private readonly TrainerState state;

    /// <summary>Checks the settings, and restores the results of a resumed fit. Collective.</summary>
    public ValidationCallback(Validation<TBatch> settings, Evaluator<TBatch> evaluator, TrainerState state)
    {
        (this.settings, this.evaluator, this.state) = (settings, evaluator, state);
        // Free the previous fit's best model.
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
        ConsensusModel = new ConsensusModel(state.Strategy, state.Model);
        Evaluations = new(settings.LargerIsBetter, settings.Patience, settings.MinimumChange, settings.Metric)
        {
            TotalSteps = state.Position.TotalSteps,
        };
        if (state.Resumed is not { } resumed) return;
        Evaluations.Restore(resumed);
        if (settings.KeepBest) ConsensusModel.LoadBest(resumed);
    }

    /// <summary>Corrects the running statistics of batch norm before each validation.</summary>
    public required BatchNormCalibration<TBatch> Calibration { get; init; }

    /// <summary>The results so far, with the best one and the count for early stopping.</summary>
    public FitEvaluations Evaluations { get; }

    /// <summary>The model to validate: the average of the ranks' models if those differ. It also holds the best model.</summary>
    public ConsensusModel ConsensusModel { get; }

    // A step is validated only once, although both OnEpochEnd and OnStepBoundary may follow it.
    private bool IsStepDue => state.Position.TotalSteps % settings.EverySteps == 0 && Evaluations.TotalSteps < state.Position.TotalSteps;

    /// <summary>Validates the untrained model, if <see cref="Validation{TBatch}.IncludesEnds"/> is set.</summary>
    public void ValidateStart()
    {
        if (!settings.IncludesEnds || state.Position.TotalSteps > 0 || Evaluations.All.Count > 0) return;
        Validate(epoch: 0);
        state.Fit!.Tally.RestartClock();
    }

    /// <summary>
    /// Validates the last step if it has no validation yet, and <see cref="Validation{TBatch}.IncludesEnds"/> is set. Returns false if the
    /// validation is cancelled.
    /// </summary>
    public bool TryValidateEnd()
    {
        FitState fit = state.Fit!;
        if (!settings.IncludesEnds || fit.End == FitEnd.Cancellation || Evaluations.TotalSteps == state.Position.TotalSteps) return true;
        // After an epoch's last step, the position is already step 0 of the next epoch.
        int epoch = state.Position.Epoch - (state.Position.Step == 0 ? 1 : 0);
        return ConsensusModel.Run(() => Evaluate(fit, epoch)) != FitEnd.Cancellation;
    }

    /// <summary>Before a resumed fit's first step, repeats a validation that a signal or a failure had interrupted.</summary>
    public void RepeatInterruptedValidation()
    {
        // A rank that joins a running asynchronous fit must not start a validation alone.
        if (!state.IsContinuation || state.SharedWork is { HasJoinedLate: true }) return;
        bool isEpochEnd = state.Position.Step == 0;
        bool isDue = settings.EverySteps is null ? isEpochEnd && Evaluations.TotalSteps < state.Position.TotalSteps : IsStepDue;
        if (Evaluations.IsPatienceExhausted) state.Fit!.End = FitEnd.Patience;
        else if (isDue) Validate(state.Position.Epoch - (isEpochEnd ? 1 : 0));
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
        fit.Settle();
        // SharedWork exists only in an asynchronous fit, whose workers must first finish all earlier steps.
        if (fit.End is null) state.SharedWork?.Barrier();
        fit.End ??= ConsensusModel.Run(() => Evaluate(fit, epoch));
    }

    /// <summary>Runs one validation. Returns the reason to end the fit, or null to continue. Collective.</summary>
    private FitEnd? Evaluate(FitState fit, int epoch)
    {
        Calibration.Run(fit.Steps);
        if (evaluator.Measure(settings.Data, fit.EvaluationToken, settings.Metric) is not { } report) return FitEnd.Cancellation;
        double localValue = settings.Metric?.Compute(state.Strategy) ?? settings.Value(report);
        // All ranks use rank 0's value, because the user's function may return a different value on each rank.
        double value = state.Strategy.Gather([localValue])[0][0];
        EvaluationInfo info = Evaluations.Add(fit.Steps, epoch, report, value);
        Evaluations.TotalSteps = state.Position.TotalSteps;
        if (info.IsBest) settings.Metric?.RecordBest();
        if (info.IsBest && settings.KeepBest) ConsensusModel.CaptureBest();
        state.Schedules.ReportMetric(value);
        foreach (ITrainerCallback callback in fit.Callbacks) callback.OnEvaluation(fit, info);
        // In an asynchronous fit, a rank that has rejoined lacks the earlier evaluations, so rank 0 decides.
        bool isOver = Evaluations.IsPatienceExhausted;
        if (state.SharedWork is not null) isOver = state.Strategy.Gather([isOver ? 1 : 0])[0][0] > 0;
        if (isOver) return FitEnd.Patience;
        bool isStopRequested = state.AllReduceMax(fit.IsStopRequested ? 1 : 0) > 0;
        return isStopRequested ? FitEnd.Requested : null;
    }
}
