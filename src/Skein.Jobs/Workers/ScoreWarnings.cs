using Skein.Data.Prediction;
using Skein.Workloads;
using Skein.Workloads.Blending;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trees;

namespace Skein.Jobs;

/// <summary>Adds to a summary how its rows were held out, and the reasons to doubt its metrics.</summary>
internal static class ScoreWarnings
{
    private const int FewRows = 10, MostNames = 3;

    /// <param name="summary">The run's summary.</param>
    /// <param name="options">The job.</param>
    /// <param name="data">Its data.</param>
    /// <param name="model">The trained model.</param>
    /// <param name="saved">The source of the summary's test metrics, if it has any.</param>
    public static TrainSummary AddTo(TrainSummary summary, TrainOptions options, TrainingData data, object model, SavedModel saved)
    {
        if (DataChoice.NamesData(options.Spec)) summary = summary with { Warnings = [] };
        if (model is BlendModel { Unavailable: [_, ..] missing })
        {
            summary = summary.With([new(NoticeCode.MissingLibrary,
                $"the blend leaves out {string.Join(" and ", missing)}, because a worker cannot load LightGBM: {LightGbm.Requirement}")]);
        }

        if (model is BlendModel { Skipped: [_, ..] skipped })
        {
            summary = summary.With([new(NoticeCode.TimeLimit,
                $"--time-limit left no time for {string.Join(", ", skipped)}: a longer one may give a better model")]);
        }

        bool hasTestData = data.HasValidationFiles || data.Test != (data.Validation?.Data ?? data.Train);
        if (saved.Score is { } score)
        {
            ValidationSummary own = Describe(options.Spec, data, data.HasValidationFiles || options.Spec.TestData is not null, score.Rows);
            return (summary with { Validation = own with { Kind = score.SplitKind ?? own.Kind, Note = score.Note } }).With(score.Notices);
        }

        if (saved.Evaluation is not { } evaluation) return summary;
        bool canFold = !hasTestData && options.Spec.Folds is null && data.Split is not null;
        ValidationSummary validation = Describe(options.Spec, data, hasTestData, evaluation.Rows);

        // Such a model has rows of its own to choose a threshold by; only --folds chooses it on the scored rows.
        string? note = model is IValidatedModel && options.Spec.Folds is null ? null : NoteReuse(options, data, evaluation);
        return (summary with { Validation = validation with { Note = note } })
            .With(note is null ? [] : [new(NoticeCode.ScoreCaveat, note)])
            .With(from text in Scarcity(evaluation, canFold ? "--folds 5 scores more rows" : "add rows")
                  select new Notice(NoticeCode.FewHeldOut, text));
    }

    private static ValidationSummary Describe(JobSpec spec, TrainingData data, bool hasTestData, long rows)
    {
        var validation = ValidationSummary.Of(spec, hasTestData, rows);
        // A window decides whether its rows are split by a common clock, by series, or by both.
        return spec.Window is not null && !hasTestData && data.Split?.TrainingKeys() is { } keys
            ? validation with { Kind = keys.Times is null ? "group" : "time", GroupColumn = keys.HasGroups ? spec.GroupColumn : null }
            : validation;
    }

    private static string? NoteReuse(TrainOptions options, TrainingData data, Evaluation evaluation)
    {
        if (data.Test != (data.Validation?.Data ?? data.Train)) return null;
        // A learner stops early on a part of its training rows.
        bool choseEpoch = TaskRegistry.Named(options.Workload.Name) is not ILearnerTask
            && HeldOutSamples.ValidationOf(options, data) is { KeepBest: true };
        bool choseThreshold = evaluation.Target.Threshold != data.Target?.Threshold;
        string? effect = (choseEpoch, choseThreshold) switch
        {
            (true, true) => "the best epoch and the threshold, so the metrics are optimistic, above all f1",
            (true, false) => "the best epoch, so the metrics are slightly optimistic",
            (false, true) => "the threshold, so f1 is optimistic",
            _ => null,
        };
        return effect is null ? null : $"the held-out rows also chose {effect}; --test-data gives an independent score";
    }

    private static string[] Scarcity(Evaluation evaluation, string remedy)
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
