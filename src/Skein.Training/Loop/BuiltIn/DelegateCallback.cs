namespace Skein.Training.Loop.BuiltIn;

/// <summary>Calls <see cref="Trainer{TBatch}.StepCompleted"/> and the trainer's other delegates.</summary>
internal sealed class DelegateCallback(Action<StepInfo>? stepped, Action<EvaluationInfo>? evaluated, Action<EpochInfo>? epochEnded)
    : ITrainerCallback
{
    public void OnStepEnd(FitContext fit, StepInfo info) => stepped?.Invoke(info);

    public void OnEvaluation(FitContext fit, EvaluationInfo evaluation) => evaluated?.Invoke(evaluation);

    public void OnEpochEnd(FitContext fit, EpochInfo epoch) => epochEnded?.Invoke(epoch);
}
