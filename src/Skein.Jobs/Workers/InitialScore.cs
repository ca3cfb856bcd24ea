using Skein.Data.Csv;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Training;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Measures the model of <c>--init-from</c> on a new run's held-out samples, and compares the two.</summary>
internal static class InitialScore
{
    private const double Tolerance = 0.01, NotableOverlap = 0.05;

    /// <summary>Returns the summary with the initial model's metrics and any warnings; unchanged if the job has no such model.</summary>
    public static async Task<TrainSummary> AddToAsync(TrainSummary summary, Worker worker, TrainingData data)
    {
        JobSpec spec = worker.Options.Spec;
        if (DataChoice.ValuesOf(spec).Initial is not { } initial) return summary;
        if (TaskRegistry.Of(initial.Description) is IScoredTask task) return AddScore(summary, task, spec, initial, data);
        RowKeys? heldOut = data.Split?.Of(data.Test == data.Train ? RowRole.Training : RowRole.Test);
        // Folds by time score only the later rows. A subset that is disposable is a copy.
        Dataset<(Tensor Features, Tensor Labels)>? scored = spec is { Folds: { } folds, TimeColumn: not null } && data.Test == data.Train
            ? data.Train.Subset(heldOut!.ScoredRows(folds, worker.Options.Seed))
            : null;
        using var copy = scored as IDisposable;
        data = data with { Test = scored ?? data.Test };
        Func<Tensor, Tensor> toInput = TaskRegistry.Of(initial.Description).InputOf(initial);
        using var model = TrainedModel.Load(initial.Folder);
        IReadOnlyDictionary<string, double> before = data.Target is null
            ? await MeasureLossAsync(model.Module.to(worker.Device), worker.Options, data)
            : Measure(model, toInput, data);
        string? overlap = WarnOfOverlap(initial, toInput, spec, data) ?? WarnOfGroups(initial, spec.GroupColumn, heldOut);
        return Add(summary, before, overlap, WarnIfWorse(summary, before, initial, data.Target));
    }

    private static TrainSummary AddScore(TrainSummary summary, IScoredTask task, JobSpec spec, InitialModel initial, TrainingData data)
    {
        using var model = TrainedModel.Load(initial.Folder);
        using var noGradient = no_grad();
        TaskScore before = task.Score(new(DataChoice.ValuesOf(spec), model.Description, model.Module, data, ScorePurpose.Initial));
        (string metric, bool maximizes) = task.Metrics[0];
        double old = before.Metrics.GetValueOrDefault(metric, double.NaN), now = summary.TestMetrics!.GetValueOrDefault(metric, double.NaN);
        bool isWorse = maximizes ? now < old - (Tolerance / 2) : now > old * (1 + Tolerance);
        string? overlap =
            data.Test is OpaqueRows ? null : WarnOfOverlap(initial, TaskRegistry.Of(initial.Description).InputOf(initial), spec, data);
        return Add(summary.With(before.Doubts), before.Metrics, overlap, isWorse ? Worse(initial, metric, now, old) : null);
    }

    private static TrainSummary Add(TrainSummary summary, IReadOnlyDictionary<string, double> before, string? overlap, string? worse)
    {
        if (overlap is not null) NoticeLog.Raise(NoticeCode.AlreadyTrained, overlap);
        if (worse is not null) NoticeLog.Raise(NoticeCode.WorseThanInitial, worse);
        return summary with { InitialMetrics = before };
    }

    // With its own classes and threshold, as skein evaluate would measure it.
    private static IReadOnlyDictionary<string, double> Measure(TrainedModel model, Func<Tensor, Tensor> toInput, TrainingData data)
    {
        Target target = model.Description.ReadTarget();
        return ModelScoring.Evaluate(model.Module, data.Test.Select(AsInitial), target).Metrics();

        (Tensor Features, Tensor Labels) AsInitial((Tensor Features, Tensor Labels) batch) =>
            (toInput(batch.Features), target.IsClassification ? batch.Labels.masked_fill(batch.Labels >= target.Width, -1) : batch.Labels);
    }

    private static async Task<IReadOnlyDictionary<string, double>> MeasureLossAsync(
        nn.Module<Tensor, Tensor> model, TrainOptions options, TrainingData data)
    {
        var trainer = new Trainer(model, parameters => OptimizerChoice.Create(options, parameters), options.Workload.Objective)
        {
            BatchSize = Math.Max(1, options.BatchSize / (options.WorldSize * options.GradientAccumulation)),
        };
        using Strategy strategy = trainer.Strategy;
        double loss = (await trainer.EvaluateAsync(data.Test)).Loss;
        return new OrderedDictionary<string, double> { ["loss"] = loss, ["perplexity"] = Math.Exp(loss) };
    }

    private static string? WarnIfWorse(
        TrainSummary summary, IReadOnlyDictionary<string, double> before, InitialModel initial, Target? target)
    {
        // An AUC over two classes cannot be compared with one over three.
        string metric = target is null ? "loss"
            : !target.IsClassification ? "rmse"
            : target.Width == 2 && before.ContainsKey("auc") ? "auc" : "accuracy";
        double old = before[metric], now = target is null ? summary.TestLoss : summary.TestMetrics!.GetValueOrDefault(metric, double.NaN);
        bool isWorse = metric is "loss" or "rmse" ? now > old * (1 + Tolerance) : now < old - (Tolerance / 2);
        return isWorse ? Worse(initial, metric, now, old) : null;
    }

    private static string Worse(InitialModel initial, string metric, double now, double old) =>
        $"the new model is worse than {initial.Folder} on the held-out data ({metric} {now:G4}, before {old:G4}): keep that model, "
        + $"or retrain with more rows{(TaskRegistry.Of(initial.Description) is ILearnerTask ? "" : " or a lower --learning-rate")}";

    // Next month's rows are new, but their customers are not.
    private static string? WarnOfGroups(InitialModel initial, string? column, RowKeys? heldOut)
    {
        if (column is null || heldOut is not { HasGroups: true }) return null;
        string earlier = TaskOptions.OfRun(initial.Folder).Get<string>("--group-column") ?? "";
        double? share = NameLookup.Simplify(earlier) == NameLookup.Simplify(column)
            ? TrainedSamples.Find(initial.Folder)?.ShareOfGroups(heldOut.Groups)
            : null;
        if (share < NotableOverlap) return null;
        string seen = share is null ? "may have been trained on" : $"was trained on about {100 * share:0}% of";
        return $"the initial model {seen} the held-out groups of '{column}', so the metrics do not show how either model does on new "
            + "groups: pass rows of groups that it has not seen as --test-data";
    }

    private static string? WarnOfOverlap(InitialModel initial, Func<Tensor, Tensor> toInput, JobSpec spec, TrainingData data)
    {
        const string Remedy = "so the metrics of both models are too good: pass data that it has not seen as --test-data";
        if (TrainedSamples.Find(initial.Folder) is { } trained)
        {
            double share = trained.ShareOf(data.Test, toInput);
            return share < NotableOverlap
                ? null
                : $"the initial model was trained on about {100 * share:0}% of the held-out rows, {Remedy}";
        }

        if (TaskOptions.OfRun(initial.Folder).Data == Path.GetFullPath(spec.TestData ?? spec.Workload!))
        {
            return $"the initial model was probably trained on held-out rows, because they come from its own training data, {Remedy}";
        }

        NoticeLog.Raise(NoticeCode.ScoreCaveat,
            "the initial model has no record of its training rows; if any are held out now, the metrics are too good");
        return null;
    }
}
