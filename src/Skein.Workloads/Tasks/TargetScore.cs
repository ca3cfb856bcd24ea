using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using static TorchSharp.torch;

namespace Skein.Workloads.Tasks;

/// <summary>Calibrates and scores the models that predict a class or a number, whichever task has fitted them.</summary>
internal static class TargetScore
{
    private const int FewRows = 10, MostNames = 3;

    /// <summary>Chooses the threshold of a rare class, unless the user has: on the folds, or else on validation rows.</summary>
    /// <param name="context">The model.</param>
    /// <param name="own">Its results on rows that its learner has held out, which replace the job's validation rows.</param>
    public static ModelDescription Calibrate(ScoreContext context, Evaluation? own = null)
    {
        if (context.Splits.Target is not { } target) return context.Description;
        if (IsOpen() && context.Folds is { } folds) target = folds.Measure(target).TuneThreshold();
        if (IsOpen() && !context.Samples.IsCrossValidated)
        {
            own ??= context.Splits.Validation is { } heldOut ? ScorerOf(context).Evaluate(heldOut.Data, target) : null;
            target = target with { Threshold = own?.TuneThreshold().Threshold };
        }

        return context.Description.WithTarget(target);

        bool IsOpen() => target.Threshold is null && Evaluation.HasRareClass(target);
    }

    public static TaskScore Of(ScoreContext context)
    {
        if (context.Purpose == ScorePurpose.Initial) return OfInitial(context);
        (SampleData data, bool isTest) = (context.Samples, context.Purpose == ScorePurpose.Test);
        Target target = context.Splits.Target! with { Threshold = (float?)context.Description.Preprocessing?["target"]?["threshold"] };
        OutOfFold? folds = data.IsCrossValidated || !isTest ? context.Folds : null;
        TaskScore score = folds?.Score(target, context.Options is { TimeColumn: not null, GroupColumn: null }) ?? Measure();
        if (!isTest) return score;

        bool canFold = !data.HasTestData && context.Folds is null && context.Splits.Split is not null;
        string[] scarce = Scarcity(score.Evaluation!, canFold ? "--folds 5 scores more rows" : "add rows");
        score.Doubts = [.. scarce.Select(static text => new Notice(NoticeCode.FewHeldOut, text))];
        if (context.Folds is { Interval: > 1 and var interval })
        {
            string sampled = $"the folds' metrics come from a random one in {interval} of their rows, which bounds the memory";
            score.Doubts = [new(NoticeCode.ScoreCaveat, sampled), .. score.Doubts];
        }

        score.Importance = folds is null ? HeldOutImportance.Of(context) : folds.Folds[^1].Importance;
        if (data.TestsOnValidation) score.Note = NoteReuse(context.ChoseEpoch, target.Threshold != context.Splits.Target!.Threshold);
        return score;

        TaskScore Measure()
        {
            BatchScorer scorer = ScorerOf(context);
            MetricIntervals? intervals = isTest
                ? new(
                    target, context.Rows.Count, context.Blocks ?? context.Splits.Split?.Of(RowRole.Test).Blocks(),
                    context.Rows.OwnersAmong(context.Peers))
                : null;
            return new(scorer.Evaluate(context.Rows, target, intervals)) { Loss = scorer.Loss };
        }
    }

    public static BatchScorer ScorerOf(ScoreContext context) => new(context.Model, context.Peers, context.Samples.Loss);

    // With its own classes and threshold, as skein evaluate would measure it.
    private static TaskScore OfInitial(ScoreContext context)
    {
        Target target = context.Description.ReadTarget();
        Func<Tensor, Tensor> toInput = context.Data.Task.InputOf(context.Options.Initial!);
        return new(new BatchScorer(context.Model, context.Peers).Evaluate(context.Rows.Select(AsInitial), target));

        (Tensor Features, Tensor Labels) AsInitial((Tensor Features, Tensor Labels) batch) =>
            (toInput(batch.Features), target.IsClassification ? batch.Labels.masked_fill(batch.Labels >= target.Width, -1) : batch.Labels);
    }

    private static string? NoteReuse(bool choseEpoch, bool choseThreshold)
    {
        string? effect = (choseEpoch, choseThreshold) switch
        {
            (true, true) => "the best epoch and the threshold, so the metrics are optimistic, above all f1",
            (true, false) => "the best epoch, so the metrics are slightly optimistic",
            (false, true) => "the threshold, so f1 is optimistic",
            _ => null,
        };
        return effect is null ? null : $"the held-out rows also chose {effect}; --test-data gives an independent score";
    }

    public static string[] Scarcity(Evaluation evaluation, string remedy)
    {
        IReadOnlyList<string> labels = evaluation.Target.Labels;
        if (labels.Count == 0)
        {
            return evaluation.Rows < FewRows ? [$"only {evaluation.Rows} row(s) are held out, too few for reliable metrics: {remedy}"] : [];
        }

        Dictionary<int, long> rows = evaluation.RowsByClass();
        int[] scarce = [.. Enumerable.Range(0, labels.Count).Where(IsScarce).OrderBy(label => rows.GetValueOrDefault(label))];
        if (scarce.Length == 0) return [];
        string counts = string.Join(", ", scarce.Take(MostNames).Select(label => $"{rows.GetValueOrDefault(label)} of '{labels[label]}'"));
        string others = scarce.Length > MostNames ? $", and under {FewRows} of {scarce.Length - MostNames} more classes" : "";
        return [$"too few held-out rows of a class for reliable metrics (only {counts}{others}): {remedy}"];

        bool IsScarce(int label) => rows.GetValueOrDefault(label) < FewRows;
    }
}
