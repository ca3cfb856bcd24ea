using Microsoft.Extensions.Logging;

namespace Skein.Training.Loop.BuiltIn;

/// <summary>Writes epochs, evaluations and the end of a fit to <see cref="Trainer{TBatch}.Logger"/>.</summary>
internal sealed class LoggerCallback(ILogger logger) : ITrainerCallback
{
    public void OnEvaluation(FitContext fit, EvaluationInfo evaluation) => logger.LogInformation(
        "evaluation after {Steps} steps: {Value:0.0000}{Best}", evaluation.Step, evaluation.Value,
        evaluation.IsBest ? ", the best so far" : "");

    public void OnEpochEnd(FitContext fit, EpochInfo epoch) =>
        logger.LogInformation("epoch {Epoch}: loss {Loss:0.0000} after {Steps} steps", epoch.Epoch, epoch.Loss, epoch.Steps);

    public void OnFitEnd(FitContext fit, TrainingReport report) =>
        logger.LogInformation("the fit ended after {Steps} steps ({End})", report.Steps, report.End);
}
