using System.Text.Json;
using Skein.Data.Prediction;
using Skein.Hosting.Observability;
using Skein.Jobs.Resolving.Plan;
using Skein.Training.Data;
using static Skein.Jobs.Results.Outcome.OutcomeEvidence;

namespace Skein.Jobs.Results.Outcome;

/// <summary>Warns of a model whose training has diverged or has taught it nothing, and advises what to try next.</summary>
/// <remarks>
/// Only a loss that rose or spiked is evidence for a lower learning rate, or against a lossy method. A loss that stands still looks the
/// same for a rate that is too low, a model that is too simple, and inputs that say nothing, so its warning names no cause.
/// </remarks>
/// <param name="job">The job.</param>
/// <param name="run">Its summary, with the test scores.</param>
/// <param name="guessing">The scores of guessing; null if the labels are not classes or tokens.</param>
internal sealed class TrainingOutcome(PreparedJob job, TrainSummary run, Guessing? guessing)
{
    // With usual options, a boosted loss never exceeds that of guessing by this much, even with class weights.
    private const double Overshoot = 2;

    // A rate below this share of the default explains a standstill.
    private const double TinyRate = 0.1;

    private readonly OutcomeEvidence evidence = new(run, guessing);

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
        if (warning is not null) run = run.With([warning]);
        return CopiedRows.WarnOfInflatedScore(job, run) is { } copies ? run.With([copies]) : run;
    }

    /// <summary>Advises how to rule out a job's lossy options, on any rank; null if it has none.</summary>
    public static string? AdviseOnLossyOptions(ValidatedJob job) =>
        new RunMethods(JsonSerializer.SerializeToElement(TrainConfiguration.Of(job), TrainSummary.Json)).AdviseOnLossyMethods();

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
        string? defaults = AdviseDefaults(job.Spec);
        if (defaults is not null && DescribeOvershoot() is { } rise) return Warn(NoticeCode.DivergingLoss, rise, defaults);
        if (IsLearnerCutShort || evidence.DescribeChance() is not { } chance) return null;
        return Warn(NoticeCode.AtChance, chance, defaults ?? CheckInputs);
    }

    // The first loss of trees is measured after their first round, which may have diverged already.
    private string? DescribeOvershoot() => run.TrainLoss > run.GuessingLoss + Overshoot
        ? $"training diverged: the loss rose from {run.GuessingLoss:G3} to {run.TrainLoss:G3}"
        : evidence.DescribeDivergence();

    private Notice? JudgeNetwork()
    {
        // Pruning raises the loss on purpose.
        string? rise = job.Spec.Sparsity is null ? evidence.DescribeDivergence() : null;
        if (rise is not null) return Warn(NoticeCode.DivergingLoss, rise, AdviseOnInstability());

        if (evidence.DescribeChance() is not { } chance) return null;
        return evidence.Curve.HasSpiked || !IsCutShort() ? Warn(NoticeCode.AtChance, chance, AdviseOnPoorNetwork()) : null;
    }

    private Notice? JudgeFindings()
    {
        if (job.Network is null) return IsLearnerCutShort ? null : evidence.WarnOfNothingFound(AdviseDefaults(job.Spec) ?? CheckInputs);
        return run.Steps < FewestSteps ? null : evidence.WarnOfNothingFound(AdviseOnPoorNetwork());
    }

    private bool IsCutShort()
    {
        if (run.Steps < FewestSteps) return true;
        bool hasGivenLength = job.EndsAtDecay || job.Spec is not { MaxSteps: null, Epochs: null, Tokens: null, PauseAt: null };
        return hasGivenLength && (run.Steps <= job.Plan.WarmupSteps || evidence.Curve.IsStillFalling);
    }

    private string AdviseOnInstability()
    {
        string lower = PlanNotices.AdviseLowerRate(job);
        if (RunMethods.Read(run.RunDirectory).AdviseOnLossyMethods() is not { } lossy) return lower;
        bool hasHighRate = job.Spec.LearningRate > PlanNotices.FindDefaultRate(job);
        return hasHighRate ? $"{lower}; {OutcomeChecks.Otherwise} {lossy}" : $"{lossy}; {OutcomeChecks.Otherwise} {lower}";
    }

    private string AdviseOnPoorNetwork()
    {
        if (evidence.Curve.HasSpiked) return $"the loss spiked, so {AdviseOnInstability()}";
        if (evidence.FitsTrainingData) return $"it fits only its training data (loss {run.TrainLoss:G3}), so {CheckInputs}";

        // The default rate of another optimizer than the recipe's is not tuned for the model.
        double defaultRate = PlanNotices.FindDefaultRate(job);
        bool hasTunedOptimizer = job.Plan.Optimizer == job.Plan.Choice!.Recipe.Settings.Optimizer;
        if (hasTunedOptimizer && job.Spec.LearningRate < TinyRate * defaultRate)
        {
            return $"raise --learning-rate to its default of {defaultRate:G2}";
        }

        if (AdviseDefaults(job.Spec) is { } defaults) return defaults;
        if (job.Task.Traits.EncodesRows && !IsCutShort() && AdviseNetwork(job.Spec) is { } network) return network;

        bool hasStoppedEarly = run.Steps < job.Plan.Steps;
        if (hasStoppedEarly || !evidence.Curve.IsStillFalling) return CheckInputs;
        string limit = job.Plan.Steps < job.Plan.ScheduledSteps ? "--max-steps" : "--epochs";
        if (job.EndsAtDecay && job.Plan.Steps == job.Spec.DecaySteps) limit = "--decay-steps";
        return $"the loss was still falling, so raise {limit}";
    }
}
