using System.Text.Json;
using Skein.Data.Prediction;
using Skein.Hosting.Observability;
using Skein.Training.Data;
using Skein.Workloads;
using static Skein.Jobs.OutcomeEvidence;

namespace Skein.Jobs;

/// <summary>Warns of a model whose training has diverged or has taught it nothing, and names the likely cause.</summary>
/// <param name="job">The job.</param>
/// <param name="run">Its summary, with the test scores.</param>
/// <param name="guessing">The scores of guessing; null if the labels are not classes or tokens.</param>
internal sealed class TrainingOutcome(PreparedJob job, TrainSummary run, Guessing? guessing)
{
    // With usual options, a boosted loss never exceeds that of guessing by this much, even with class weights.
    private const double Overshoot = 2;

    private readonly OutcomeEvidence evidence = new(run, guessing);

    private double UsualRate => OptimizerChoice.LearningRateOf(job.Plan.Optimizer, job.Plan.Choice!.Recipe.Settings);

    private bool IsLearnerCutShort => job.Spec is { MaxSteps: < FewestSteps } or { Trees: < FewestSteps } or { PauseAt: not null };

    /// <summary>Returns the summary with the loss of guessing and with any warning. Only rank 0 calls it.</summary>
    /// <param name="job">The job.</param>
    /// <param name="run">The summary, which names the local run directory.</param>
    /// <param name="score">The task's score of the model; null if only its trainer has measured it.</param>
    public static TrainSummary Judge(PreparedJob job, TrainSummary run, TaskScore? score)
    {
        if (job.Network is null && score?.Evaluation is null) return run;
        Guessing? guessing = ScoreGuessing(job, run, score);
        if (HasLogLoss(job.Task.Name)) run = run with { GuessingLoss = guessing?.Loss };
        var outcome = new TrainingOutcome(job, run, guessing);
        Notice? warning = job.Network is null ? outcome.JudgeLearner() : outcome.JudgeNetwork();
        warning ??= outcome.JudgeFindings();
        return warning is null ? run : run.With([warning]);
    }

    /// <summary>Names a job's lossy options with their remedies, on any rank; null if it has none.</summary>
    public static string? BlameOptions(ValidatedJob job) =>
        new RunMethods(JsonSerializer.SerializeToElement(TrainConfiguration.Of(job), TrainSummary.Json)).BlameLossyMethods();

    private static Guessing? ScoreGuessing(PreparedJob job, TrainSummary run, TaskScore? score)
    {
        if (job.Network?.Language is not null) return Guessing.Estimate(job.Data.Splits!.Test);
        if (score is not null) return score.Evaluation is { } evaluation ? Guessing.Score(evaluation) : null;
        TrainingData splits = job.Data.Splits!;
        bool hasClasses = run is { TestAccuracy: not null, Perplexity: null } && splits.Test is InMemoryDataset;
        return hasClasses ? Guessing.Estimate(splits.Test) : null;
    }

    // Trees and blends stop when they cease to improve, so few steps excuse only a run that an option has ended.
    private Notice? JudgeLearner()
    {
        string? options = BlameTreeOptions(job.Spec);
        if (options is not null && DescribeOvershoot() is { } rise) return Warn(NoticeCode.DivergingLoss, rise, options);
        if (evidence.DescribeChance() is not { } chance) return null;
        string cause = options is null ? UselessInputs : $"{options}; or else {UselessInputs}";
        return IsLearnerCutShort ? null : Warn(NoticeCode.AtChance, chance, cause);
    }

    // The first loss of trees is measured after their first round, which may have diverged already.
    private string? DescribeOvershoot() => run.TrainLoss > run.GuessingLoss + Overshoot
        ? $"training diverged: the loss rose from {run.GuessingLoss:G3} to {run.TrainLoss:G3}"
        : evidence.DescribeDivergence();

    private Notice? JudgeNetwork()
    {
        // Pruning raises the loss on purpose.
        string? rise = job.Spec.Sparsity is null ? evidence.DescribeDivergence() : null;
        if (rise is not null) return Warn(NoticeCode.DivergingLoss, rise, BlameInstability());

        string? chance = evidence.DescribeChance();
        if (chance is not null && evidence.Curve.HasSpiked) return Warn(NoticeCode.AtChance, chance, BlameInstability());
        if (chance is not null) return IsCutShort() ? null : Warn(NoticeCode.AtChance, chance, BlameStandstill());
        if (evidence.DescribeOverconfidence() is not { } loss || run.Steps < FewestSteps) return null;
        if (evidence.FitsTrainingData) return Warn(NoticeCode.Overconfident, loss, BlameOverfitting());
        return IsCutShort() ? null : Warn(NoticeCode.Overconfident, loss, BlameStandstill());
    }

    private Notice? JudgeFindings()
    {
        bool isTrial = job.Network is null ? IsLearnerCutShort : run.Steps < FewestSteps;
        return isTrial ? null : evidence.WarnOfNothingFound($"too little training; or else {UselessInputs}");
    }

    private bool IsCutShort()
    {
        if (run.Steps < FewestSteps) return true;
        bool hasGivenLength = job.Spec is not { MaxSteps: null, Epochs: null, Tokens: null, PauseAt: null };
        return hasGivenLength && (run.Steps <= job.Plan.WarmupSteps || evidence.Curve.IsStillFalling);
    }

    private string BlameInstability()
    {
        string rate = $"the learning rate: {PlanNotices.AdviseLowerRate(job)}";
        if (RunMethods.Read(run.RunDirectory).BlameLossyMethods() is not { } lossy) return rate;
        return job.Spec.LearningRate > UsualRate ? $"{rate}; or else {lossy}" : $"{lossy}; or else {rate}";
    }

    private string BlameStandstill()
    {
        if (job.Spec.LearningRate < UsualRate / 10) return $"the learning rate: raise --learning-rate towards {UsualRate:G6}";
        bool isLossy = RunMethods.Read(run.RunDirectory).BlameLossyMethods() is not null;
        if (isLossy || job.Spec.LearningRate > UsualRate) return BlameInstability();
        if (evidence.FitsTrainingData) return BlameOverfitting();
        return run.Perplexity is null ? $"{UselessInputs} or --learning-rate" : "too little training: add text, or raise --epochs";
    }

    private string BlameOverfitting() => $"overfitting, since the training loss is {run.TrainLoss:G3}: add data, or use fewer --epochs";
}
