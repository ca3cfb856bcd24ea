using Skein.Data.Anomalies;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Schemas;
using Skein.Preprocessing.Csv;
using Skein.Workloads.Anomalies.Spikes;
using Skein.Workloads.Tables;
using Skein.Workloads.Tables.Streaming;

namespace Skein.Workloads.Anomalies;

/// <summary>Learns what the rows of a table without labels look like, and scores how strange a new one is.</summary>
/// <remarks>
/// Searching the stored rows doubles the time of a prediction. A federation does not lower its threshold to flag outliers. A device's
/// threshold comes from a held-out quarter of its rows. The server's comes from the devices' histograms of those scores, through secure
/// aggregation where that is on. A simulation uses held-out rows, or with differential privacy the public <c>--test-data</c>.
/// <para>
/// Federated models and models with <c>--window</c> store no training rows. Each step has a fixed overhead, so more workers help only if
/// each gets at least 1,500 rows per step.
/// </para>
/// </remarks>
internal sealed class AnomalyTask : DetectorTask
{
    public const string Model = "density";

    // The model without stored training rows, which is also all that a federation trains.
    private const string Gaussians = "gaussians";

    private const double LearningRate = 0.04, FederatedRate = 0.02;
    private const int ManyRows = 1_000_000, LargestBatch = 12_288, MaxValuesInBatch = 1 << 19;

    public override TaskTraits Traits { get; } =
        DetectorTraits(ModelTasks.Anomaly, "--task anomaly learns from normal rows without labels");

    /// <summary>
    /// Returns the default batch size. A step has many small operators, whose overhead workers cannot divide, and a few hundred steps fit
    /// the model. The activations grow with the features, so a wide table keeps a smaller batch.
    /// </summary>
    public static int GrowBatch(int batch, long rows, int features)
    {
        while (rows >= ManyRows && 2 * batch <= Math.Min(LargestBatch, MaxValuesInBatch / features)) batch *= 2;
        return batch;
    }

    public override TablePlan PlanTable(TaskOptions options)
    {
        // An initial model keeps its context under any rules.
        bool learnsContext = options.Rules.ModelsSeriesContext || options.Initial is not null;
        TablePlan plan = PlanRawRows(options) with { FollowsEachSeries = options.Resolved.Choose("each-series", true) };
        return DetectorPlan.From(plan, learnsContext);
    }

    public override Workload Check(TaskOptions options)
    {
        PlanTable(options);
        return Outline(TableWorkload.Unfitted);
    }

    public override TaskData Prepare(TaskOptions options)
    {
        AnomalySettings? initial = options.Initial is null ? null : AnomalySettings.Of(options.Initial.Description);
        var settings = new AnomalySettings(ChooseRate(options));
        EncodedTable table = OpenTable(PlanTable(options), options);
        TablePreprocessor preprocessor = table.Preprocessor;
        // Lone counters get a window without the option.
        options = options with { Window = options.Window ?? preprocessor.Reading?.Window?.Rows };
        int features = AnomalyFeatures.Of(preprocessor).Length;
        LevelFit? levels = null;
        float[][] stored = [];
        Workload network = Outline(TableWorkload.Unfitted) with
        {
            Size = new(table.TrainingRows),
            Recipes = (_, size) => new(ChooseRecipe(preprocessor, features, size.Samples)),
            Models = [new(Model, _ => Start()), new(Gaussians, _ => Start())],
            DescribeModel = model => settings.Describe(preprocessor, model),
            EstimateHostMemory = use => table.EstimateMemory(use, EstimateFit(features, table.TrainingRows, use)),
        };
        DataReport report = ReportOf(table).With(SuggestSpikes(preprocessor));
        return new NetworkData(this, options, network.WithData(report, cancellationToken =>
        {
            TrainingData data = table.Load(cancellationToken);
            double[]? times = data.Split!.Of(RowRole.Training).Times;
            if (preprocessor.Columns.Any(preprocessor.IsContext))
            {
                levels = new(preprocessor, RowSample.Of(data.Train, LevelFit.SampleSize(preprocessor), options.Group));
            }

            // Overlapping windows are each other's nearest neighbours, so new ones would all seem far.
            bool storesRows = options is { Rules.StoresNeighborRows: true, Model: not Gaussians, Window: null };
            int count = storesRows ? Neighbors.CountFor(data.Train.Count, features) : 0;
            stored = [.. RowSample.Of(data.Train, count, options.Group).Chunk(preprocessor.Width)];
            settings = settings with
            {
                Drift = initial?.Drift ?? Drift.Of(preprocessor, data.Train, times, levels, options.Group),
                Levels = levels?.Counts,
                StoredRows = count,
            };
            // The held-out rows set the threshold, so they must not also choose the model by early stopping.
            return data with { Target = null, Validation = new(data.Validation!.Data) };
        }));

        AnomalyModel Start()
        {
            var model = new AnomalyModel(preprocessor, settings);
            model.PrepareTraining(levels, stored);
            if (options.Initial is not { } earlier) return model;
            using var trained = (AnomalyModel)earlier.LoadInto(CreateModel(earlier.Description));
            model.StartFrom(trained);
            return model;
        }
    }

    public override FederatedRecipe? Federate(DataSchema schema, TaskOptions options)
    {
        if (schema.HasTarget) return null;
        if (options.Model is not (null or Model or Gaussians))
        {
            throw new ArgumentException($"--task anomaly has only the model {Model} in a federation: omit --model");
        }

        var settings = new AnomalySettings(ChooseRate(options));
        return RecipeOf(schema, Model) with
        {
            Loss = AnomalyModel.Loss,
            Describe = pooled => settings.Describe(pooled!.With(NumberFeatures.Raw), Model),
            DefaultsAlone = (agreed, rows, _) =>
                Outline(TableWorkload.DefaultsFor(TablePreprocessor.FromJson(agreed.Preprocessing!), rows)).Defaults,
            Calibration = new(ScoreHistogram.Names(), Calibration.Count, Calibration.OfFederation),
            Score = Calibration.OfSites,
            Defaults = new(Epochs: 2, BatchSize: 32, "adam", FederatedRate),
            SgdRate = FederatedRate,
        };
    }

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) =>
        new AnomalyModel(TablePreprocessor.FromJson(description.Preprocessing!), AnomalySettings.Of(description));

    public override ModelDescription Calibrate(ScoreContext context) => Calibration.Fit(context);

    public override ModelDescription AssumeCalibration(ModelDescription description) => Calibration.Apply(description, new());

    public override TaskScore Score(ScoreContext context)
    {
        TaskScore score = base.Score(context);
        var heldOut = context.Splits.Validation!.Data;
        if (context.Purpose != ScorePurpose.Initial) score.Doubts = Calibration.Check(context.Description, heldOut.Count);
        IEnumerable<string> caveats = ListCaveats(AnomalySettings.Of(context.Description), setsThreshold: context.Rows == heldOut);
        score.Note = string.Join("; ", caveats.Prepend(score.Note));
        return score;
    }

    private static MemoryNeed EstimateFit(int features, int rows, MemoryUse use)
    {
        MemoryNeed densities = new NetworkMemory(AnomalyModel.SizeOf(features), rows, Calibration.BatchRows).Estimate(use);
        return use.Model == Gaussians ? densities : densities + MemoryNeed.Perhaps(Neighbors.EstimateBytes(rows, features));
    }

    private static IEnumerable<string> ListCaveats(AnomalySettings settings, bool setsThreshold)
    {
        yield return setsThreshold ? "these rows also set that threshold, so check it on new rows" : "every test row counts as normal";
        string[] drifting = [.. settings.Drift.Where(static one => one.Value >= 1).Select(static one => one.Key)];
        if (drifting is not [])
        {
            yield return $"{NameLookup.List(drifting)} drifted during training, so only a large change there raises an alarm";
        }

        if (settings.StoredRows > 0)
        {
            yield return $"the model stores {settings.StoredRows:N0} training rows, which --model gaussians avoids";
        }
    }

    // A table with a single number is usually a series.
    private static IEnumerable<Notice> SuggestSpikes(TablePreprocessor preprocessor)
    {
        if (AnomalyFeatures.Of(preprocessor) is not [{ Column: NumberEncoder only }]) yield break;
        if (preprocessor.Reading?.Window is not null) yield break;
        yield return new(NoticeCode.ModelChoice,
            $"'{only.Name}' is compared with all its training values; if it has a trend, --model {SpikeTask.Model} finds its spikes by "
            + "comparing each value with those before it");
    }

    private Recipe ChooseRecipe(TablePreprocessor preprocessor, int features, long rows)
    {
        Hyperparameters ofTable = TableWorkload.DefaultsFor(preprocessor, rows);
        int batch = GrowBatch(ofTable.BatchSize, rows, features);
        batch = TableBatchSize.Grow(batch, preprocessor, rows, MaxValuesInBatch / features);
        Workload outline = Outline(ofTable with { BatchSize = batch });
        return new(outline.Defaults, outline.LearningRateSchedule);
    }

    private Workload Outline(Hyperparameters ofTable) => new()
    {
        Name = Name,
        Description = "finds the rows of a table that are unlike the normal ones",
        Models = [new(Model, DeferredWorkload.Unfitted), new(Gaussians, DeferredWorkload.Unfitted)],
        Defaults = new(ofTable.Epochs, ofTable.BatchSize, "adam", LearningRate, WarmupSteps: 10),
        Loss = AnomalyModel.Loss,
        LearningRateSchedule = Hyperparameters.CosineDecay,
    };
}
