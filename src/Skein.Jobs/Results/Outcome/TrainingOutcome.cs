using System.Text.Json;
using Skein.Data.Prediction;
using Skein.Hosting.Observability;
using Skein.Training.Data;
using Skein.Workloads;

namespace Skein.Jobs;

/// <summary>Warns of a network whose training has diverged or has taught it nothing, and names the likely cause.</summary>
/// <param name="job">The job.</param>
/// <param name="run">Its summary, with the test scores.</param>
/// <param name="guessing">The scores of guessing; null if the labels are not classes or tokens.</param>
internal sealed class TrainingOutcome(TrainOptions job, TrainSummary run, Guessing? guessing)
{
    // Nobody expects a good model of fewer steps, and fewer test labels prove nothing.
    private const int FewestSteps = 50, FewestLabels = 50;

    // A model is at chance if it avoids less than these shares of the errors of guessing, of its loss, or of its squared error.
    private const double LeastAccuracyGain = 0.15, LeastLossGain = 0.15, LeastTokenLossGain = 0.03, LeastR2 = 0.002;
    private const double LeastAuc = 0.55;

    // If one class is more frequent, a good model may have the accuracy of guessing too.
    private const double EvenShare = 0.6;

    private readonly LossCurve curve = new(run.LossHistory, run.GuessingLoss);

    private double UsualRate => OptimizerChoice.LearningRateOf(job.Optimizer, job.Defaults!);

    /// <summary>Returns the summary with the loss of guessing and with any warning. Only rank 0 calls it.</summary>
    /// <param name="job">The job.</param>
    /// <param name="run">The summary, which names the local run directory.</param>
    /// <param name="score">The task's score of the model; null if only its trainer has measured it.</param>
    public static TrainSummary Judge(TrainOptions job, TrainSummary run, TaskScore? score)
    {
        if (job.Network is null) return run;
        Guessing? guessing = ScoreGuessing(job, run, score);
        // A program's own workload may have any loss function.
        bool hasLogLoss = Workload.Registered.All(workload => workload.Name != job.Task.Name);
        if (hasLogLoss) run = run with { GuessingLoss = guessing?.Loss };
        return new TrainingOutcome(job, run, guessing).FindWarning() is { } warning ? run.With([warning]) : run;
    }

    /// <summary>Names a job's lossy options with their remedies, on any rank; null if it has none.</summary>
    public static string? BlameOptions(TrainOptions job) =>
        new RunMethods(JsonSerializer.SerializeToElement(TrainConfiguration.Of(job), TrainSummary.Json)).BlameLossyMethods();

    private static Guessing? ScoreGuessing(TrainOptions job, TrainSummary run, TaskScore? score)
    {
        if (score is not null) return score.Evaluation is { } evaluation ? Guessing.Score(evaluation) : null;
        TrainingData splits = job.Data!.Splits!;
        bool hasClasses = run is { TestAccuracy: not null, Perplexity: null } && splits.Test is InMemoryDataset;
        return hasClasses || job.Workload.Language is not null ? Guessing.Estimate(splits.Test) : null;
    }

    private static Notice Warn(NoticeCode code, string evidence, string cause) =>
        new(code, $"{evidence}; {OutcomeChecks.LikelyCause}{cause}");

    private Notice? FindWarning()
    {
        bool hasEnoughLabels = (guessing?.Labels ?? run.TestRows) is not < FewestLabels;
        string? chance = hasEnoughLabels ? DescribeChance() : null;
        // Pruning raises the loss on purpose.
        if (job.Spec.Sparsity is null && curve.FindRise() is var (from, to))
        {
            string end = double.IsFinite(to) ? $"{to:G3}" : "a non-finite value";
            string rise = $"training diverged: the loss rose from {from:G3} to {end}";
            return Warn(NoticeCode.DivergingLoss, chance is null ? rise : $"{rise}, and {chance}", BlameInstability());
        }

        if (chance is not null && curve.HasSpiked) return Warn(NoticeCode.AtChance, chance, BlameInstability());
        if (chance is not null) return IsCutShort() ? null : Warn(NoticeCode.AtChance, chance, BlameStandstill());
        if (!hasEnoughLabels || !Verdict.HasLossFarAboveGuessing(run) || run.Steps < FewestSteps) return null;
        string loss = $"the model's probabilities are worse than guessing (test loss {run.TestLoss:G3} against {run.GuessingLoss:G3})";
        if (FitsTrainingData()) return Warn(NoticeCode.Overconfident, loss, BlameOverfitting());
        return IsCutShort() ? null : Warn(NoticeCode.Overconfident, loss, BlameStandstill());
    }

    private bool IsCutShort()
    {
        if (run.Steps < FewestSteps) return true;
        bool hasGivenLength = job.Spec is not { MaxSteps: null, Epochs: null, PauseAt: null };
        return hasGivenLength && (run.Steps <= job.Defaults!.WarmupSteps || curve.IsStillFalling);
    }

    private bool FitsTrainingData() => run.TrainLoss < (1 - LeastLossGain) * run.GuessingLoss;

    private string? DescribeChance() => CompareWithChance() is { } figures ? $"the model is hardly better than guessing ({figures})" : null;

    /// <summary>Returns the figures that show a model at chance; null for a better one, and for a task without such a measure.</summary>
    private string? CompareWithChance()
    {
        if (guessing is null)
        {
            double? r2 = run.TestResiduals is null ? null : run.TestMetrics!.GetValueOrDefault("r2", double.NaN);
            if (run.TestRmse / run.BaselineRmseGlobalMean is { } ratio) r2 = 1 - (ratio * ratio);
            return r2 < LeastR2 ? $"r2 {r2:0.000}" : null;
        }

        if (run.TestMetrics is { } metrics)
        {
            double auc = metrics.GetValueOrDefault("auc", double.NaN);
            // On many rows, a weak signal is still a signal.
            bool isSignificant = run.TestIntervals?.GetValueOrDefault("auc") is [> 0.5, _];
            return auc < LeastAuc && !isSignificant ? $"auc {auc:0.000} against 0.5" : null;
        }

        double? lossGain = 1 - (run.TestLoss / run.GuessingLoss);
        if (run.Perplexity is not null)
        {
            return lossGain < LeastTokenLossGain ? $"test loss {run.TestLoss:G3} against {guessing.Loss:G3} from token frequencies" : null;
        }

        if (guessing.Accuracy > EvenShare || lossGain >= LeastLossGain) return null;
        double? accuracyGain = (run.TestAccuracy - guessing.Accuracy) / (1 - guessing.Accuracy);
        return accuracyGain < LeastAccuracyGain ? $"accuracy {run.TestAccuracy:0.000} against {guessing.Accuracy:0.000}" : null;
    }

    private string BlameInstability()
    {
        string rate = $"the learning rate: use a --learning-rate below {job.LearningRate:G6}";
        if (RunMethods.Read(run.RunDirectory).BlameLossyMethods() is not { } lossy) return rate;
        return job.Spec.LearningRate > UsualRate ? $"{rate}; or else {lossy}" : $"{lossy}; or else {rate}";
    }

    private string BlameStandstill()
    {
        if (job.Spec.LearningRate < UsualRate / 10) return $"the learning rate: raise --learning-rate towards {UsualRate:G6}";
        bool isLossy = RunMethods.Read(run.RunDirectory).BlameLossyMethods() is not null;
        if (isLossy || job.Spec.LearningRate > UsualRate) return BlameInstability();
        if (FitsTrainingData()) return BlameOverfitting();
        return run.Perplexity is null
            ? "inputs that do not predict the target: check the data, or try another --model or --learning-rate"
            : "too little training: add text, or raise --epochs";
    }

    private string BlameOverfitting() => $"overfitting, since the training loss is {run.TrainLoss:G3}: add data, or use fewer --epochs";
}
