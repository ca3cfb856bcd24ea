using Skein.Core;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Jobs.Results;

namespace Skein.Jobs.Workers;

/// <summary>A finished model, and what its task has measured.</summary>
/// <param name="Folder">Its folder; null on the ranks that have not written it.</param>
/// <param name="Description">The content of its <c>model.json</c>.</param>
internal sealed record SavedModel(string? Folder, ModelDescription Description)
{
    private const double Tolerance = 0.01;

    /// <summary>Its score on the test rows; null if only its trainer has measured it.</summary>
    public TaskScore? Test { get; private init; }

    /// <summary>The score of the model of <c>--init-from</c> on the same rows, or null.</summary>
    public TaskScore? Initial { get; init; }

    /// <summary>The result of <see cref="TaskData.CheckOverlap"/>.</summary>
    public Notice[] Overlap { get; init; } = [];

    /// <summary>The result of <see cref="TrainedSamples.HashWithoutPlaceholders"/>.</summary>
    public long[]? SampleHashes { get; private init; }

    private TaskScore? Validation { get; init; }

    private FineTuneOutcome? FineTune { get; init; }

    /// <summary>The largest peak memory of the ranks that have scored. They do not wait for the one that saves.</summary>
    private long PeakBytes { get; init; }

    /// <summary>Calibrates, scores and saves a whole model, and scores any initial one. All peers call it.</summary>
    public static SavedModel Write(Worker worker, string? folder, ScoreContext context)
    {
        if (worker.Team is { IsHelpedToScore: true } team) context = team.ShareModel(context);
        SavedModel scored = Score(folder, context);
        try
        {
            long[]? hashes = TrainedSamples.HashWithoutPlaceholders(context with { Description = scored.Description });
            scored = scored with { SampleHashes = hashes };
            if (context.Options.Initial is not { } initial) return scored;
            // A second large model must not fill the memory of every rank.
            if (context.Data.Task.Traits.HasLargeModels)
            {
                if (context.Peers.Rank > 0) return scored;
                context = context with { Peers = ReadingGroup.Alone };
            }

            using var before = TrainedModel.Load(initial.Folder);
            before.Module.MoveToIfItFits(worker.Device);
            return scored.AddInitial(context with { Description = before.Description, Model = before.Module });
        }
        finally
        {
            // Last, so that no rank waits for a slow disk, and even if the initial model is gone.
            worker.Options.Context.Phases.Enter(JobPhase.Save);
            using var noGradient = no_grad();
            if (folder is not null) ModelFolder.Write(folder, scored.Description, context.Model);
        }
    }

    /// <summary>Calibrates and scores a model that is yet to be written. All peers call it.</summary>
    public static SavedModel Score(string? folder, ScoreContext context)
    {
        using var noGradient = no_grad();
        (TaskData data, LearningTask task) = (context.Data, context.Data.Task);
        data.RequireAudit();
        context.Model.eval();
        context = context with { Description = task.Calibrate(context) };
        (ModelDescription repaired, TaskScore test) = task.Repair(context, task.Score(context));
        context = context with { Description = repaired };
        if (!double.IsFinite(test.Loss ?? 0))
        {
            string remedy = data.Network is null ? "" : "; keep the plan's --optimizer, and lower its --learning-rate";
            throw new DivergenceException($"held-out loss {test.Loss}{remedy}");
        }

        // The errors of random rows say nothing about those after a drift.
        bool ignoresDrift = DataReport.NoticesIn(data.Report).Any(static notice => notice.Kind == NoticeCode.TimeLeakage)
            && !data.HeldOut.IsGiven;
        if (context.Description.PreprocessingKind == TablePreprocessor.Kind && !ignoresDrift
            && test.Evaluation is { Target.IsClassification: false, Intervals: { } errors })
        {
            var calibration = IntervalCalibration.Of(errors.Residuals)?.Widen(errors.MeasureDrift());
            // The interval of a model that may predict a negative value must be able to contain it.
            if (calibration is not null && test.Evaluation.Target.IsNeverNegative == false)
            {
                calibration = calibration with { IsNonNegative = false };
            }

            context = context with { Description = context.Description with { IntervalCalibration = calibration } };
        }

        TaskScore? validation = data.Options is { ValidationMetrics: false, ScoredFits: null } ? null
            : data.TestsOnValidation ? test : task.Score(context with { Purpose = ScorePurpose.Validation });
        long peakBytes = GatherPeakBytes(context.Peers);
        return new(folder, context.Description) { Test = test, Validation = validation, PeakBytes = peakBytes };
    }

    /// <summary>Returns this result with the score of the model of <c>--init-from</c>. All peers call it.</summary>
    public SavedModel AddInitial(ScoreContext initial)
    {
        using var noGradient = no_grad();
        TaskScore score = initial.Data.Task.Score(initial with { Purpose = ScorePurpose.Initial });
        Notice[] overlap = initial.Data.CheckOverlap(initial.Peers);
        long peakBytes = GatherPeakBytes(initial.Peers);
        return this with { Initial = score, Overlap = overlap, PeakBytes = Math.Max(PeakBytes, peakBytes) };
    }

    /// <summary>Returns this result with the score of a fine-tuned language model.</summary>
    public SavedModel With(FineTuneOutcome outcome, PreparedJob job) => this with { Test = outcome.ToScore(job), FineTune = outcome };

    /// <summary>Returns the summary with this model's fields.</summary>
    public TrainSummary AddTo(TrainSummary summary, TaskData data)
    {
        summary = summary with { ModelDirectory = Folder, Task = Description.Task, InitialMetrics = Initial?.Metrics };
        summary = summary with { Refitted = data.Options.ScoredFits is not null };
        summary = summary with { PeakRssBytes = Math.Max(summary.PeakRssBytes, Math.Max(PeakBytes, RankUsage.ReadPeakBytes())) };
        if (data.Options.Data.Length > 0) summary = summary with { Warnings = [], DataVersion = data.Options.DataVersion };
        ColumnUsage? columns = (data.Report as DataReport)?.Columns?.Without(Test?.UnusedColumns ?? []);
        summary = summary with { UsedColumns = columns?.Used, LeftOutColumns = columns?.LeftOut };
        if (Test is not null)
        {
            summary = summary.With(Test) with { Validation = ValidationSummary.Of(data, Test) };
        }
        else if (data.Splits is { HeldOut: { } heldOut, Test.Count: var rows })
        {
            var split = new ValidationSummary { Kind = heldOut.Kind, Rows = rows, GroupColumn = heldOut.GroupColumn };
            summary = summary with { TestRows = rows, Validation = split };
        }

        if (Validation is not null)
        {
            OrderedDictionary<string, double> metrics = new(summary.ValidationMetrics?.ToArray() ?? []);
            if (Validation.Loss is { } loss) metrics["loss"] = loss;
            foreach ((string name, double value) in Validation.Metrics) metrics[name] = value;
            summary = summary with { ValidationMetrics = metrics };
        }

        IEnumerable<string> measured = (summary.TestMetrics ?? summary.ValidationMetrics)?.Keys ?? [];
        summary = summary with { Units = MetricUnits.List(data, measured) };
        summary = summary with { BaselineLoss = FineTune?.Before.All, Improved = FineTune?.IsImproved, BestStep = FineTune?.BestStep };
        if (Initial is null) return summary;
        foreach (Notice notice in Overlap) NoticeLog.Raise(notice);
        // The initial model is a fine-tune's baseline, so its score has that warning already.
        if (FineTune is null) WarnIfWorse(summary, Initial.Metrics, data);
        return summary.With(Initial.Doubts);
    }

    private static long GatherPeakBytes(ReadingGroup peers) => peers.Concat(RankUsage.ReadPeakBytes()).Max();

    private void WarnIfWorse(TrainSummary summary, IReadOnlyDictionary<string, double> before, TaskData data)
    {
        // An AUC over two classes cannot be compared with one over three.
        (string metric, bool maximizes) = TaskMetric.Of(Description.Task).FirstOrDefault(one => one.Name == data.Splits?.Target?.Metric)
            ?? (Description.Labels.Count == 2 && before.ContainsKey("auc")
                ? new TaskMetric("auc", true)
                : data.Task.Traits.Metrics.Concat(TaskMetric.Of(Description.Task)).First());
        double old = before.GetValueOrDefault(metric, double.NaN);
        double now = Test?.Metrics.GetValueOrDefault(metric, double.NaN) ?? summary.TestLoss;
        if (!(maximizes ? now < old - (Tolerance / 2) : now > old * (1 + Tolerance))) return;
        NoticeLog.Raise(NoticeCode.WorseThanInitial,
            $"the new model is worse than {data.Options.Initial!.Folder} on the held-out data ({metric} {now:G4}, before {old:G4}): keep "
            + $"that model, or retrain with more rows");
    }
}
