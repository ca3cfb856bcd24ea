using Skein.Data.Images;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Federated;
using Skein.Jobs.Federated.Results;
using Skein.Jobs.Federated.Scoring;
using Skein.Preprocessing.Csv;
using Skein.Workloads.Trained;

namespace Skein.Jobs.Federated.ScoreOnly;

/// <summary>The model of <c>--rounds 0</c>, with its own preprocessing and threshold, and the sums that pool its score.</summary>
internal sealed class ScoringModel : IDisposable
{
    private readonly SchemaFederation task;
    private readonly TrainedModel trained;
    private readonly SiteScoring pooled;

    /// <exception cref="UsageException">The model is damaged, or does not suit the task's schema.</exception>
    public ScoringModel(SchemaFederation task, InitialModel initial)
    {
        this.task = task;
        Usage.OfData(() => CheckKind(initial));
        InitialSchema.Check(initial, task.Schema);
        InitialSchema.CheckImages(initial, task.Images);
        Description = task.OwnScore is null ? WithPlainTarget(initial.Description, task.Options.Threshold) : initial.Description;
        task.Adopt(Description, own: null);
        pooled = task.OwnScore is { } sums ? new TaskScoring(task, sums, Description) : new PooledScoring(task, Description);
        if (Length == 0) throw new UsageException($"sites pool a score of at most {PooledScoring.MaxClasses} classes: use skein evaluate");
        trained = Usage.OfData(() => TrainedModel.Load(initial.Folder));
        Checksum = ParameterChecksum.Of(trained.Module);
    }

    public ModelDescription Description { get; }

    public string Checksum { get; }

    /// <summary>The number of integers that <see cref="Sum"/> returns.</summary>
    public int Length => pooled.ScoreLength;

    /// <summary>Returns the model if sites can score it.</summary>
    /// <exception cref="UsageException">It has another task, or its inputs are not a site's single rows or images.</exception>
    public static InitialModel CheckKind(InitialModel model)
    {
        if (FindObstacle(model) is not { } obstacle) return model;
        throw new UsageException(
            $"--rounds 0 cannot score {model.Folder}, because {obstacle}: copy it to the sites, and use skein evaluate");
    }

    /// <summary>Returns a site's part of the pooled score; zeros if it has no rows.</summary>
    public long[] Sum(SiteRows? rows) => rows is null ? new long[Length] : pooled.CountScore(trained.Module, rows, settings: []);

    /// <summary>Scores rows of this process.</summary>
    public TaskScore Score(SiteRows rows)
    {
        if (task.Calibration is null || pooled is not TaskScoring own) return task.Score(Description, trained.Module, rows);
        // The task's own score would claim that these rows have set the threshold.
        return own.Finish(Sum(rows));
    }

    /// <summary>Adds the score that follows from the total of <see cref="Sum"/>, unless that has no rows.</summary>
    public TrainSummary AddTo(TrainSummary summary, long[] total) => pooled.AddTo(summary, settings: [], total);

    /// <summary>Returns the summary of a run without rounds, and without its score.</summary>
    public TrainSummary Summarize(FederatedJob job, int clients, TimeSpan time, string directory)
    {
        ModelArchitecture architecture = Description.Architecture;
        var untrained = new LocalTraining(Epochs: 0, BatchSize: 0, LearningRate: 0);
        return FederatedSummary.Of(
            architecture.Workload, architecture.Model, "federated", job.Seed, untrained, trained.Module, [], [], time, directory) with
        {
            Task = Description.Task,
            Workers = clients,
            Clients = clients,
            ParameterCount = TaskRegistry.Of(Description).CountValues(trained.Module),
            TrainableParameters = null,
            AccuracyHistory = null,
            BytesUp = null,
            BytesDown = null,
        };
    }

    public void Dispose() => trained.Dispose();

    private static string? FindObstacle(InitialModel model)
    {
        if (InitialSchema.Derive(model) is not null) return null;
        ModelDescription description = model.Description;
        if (description.Task is not ("classification" or "regression" or "anomaly")) return $"its task is {description.Task}";
        if (description.PreprocessingKind is "text") return "it is a fine-tuned transformer";
        if (description.PreprocessingKind == ImagePreprocessing.Kind && description.Labels.Count > 0) return null;
        if (model.Table is null) return $"it is a model of the workload '{description.Architecture.Workload}'";
        return TableReading.Of(description.Preprocessing) switch
        {
            { Window: not null } => "it reads a --window of earlier rows",
            { Clock: { } clock } => $"it reads the time of week of '{clock}'",
            _ => null,
        };
    }

    // A schema has no weights, and the metric of a training's early stopping does not matter to a score.
    private static ModelDescription WithPlainTarget(ModelDescription description, float? threshold)
    {
        Target target = description.ReadTarget() with { WeightColumn = null, Metric = null };
        return description.WithTarget(threshold is null ? target : target.DecidingAt(threshold));
    }
}
