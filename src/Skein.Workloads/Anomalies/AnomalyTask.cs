using Skein.Data;
using Skein.Data.Anomalies;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Workloads.Tables;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Anomalies;

/// <summary>Learns what the rows of a table without labels look like, and scores how strange a new one is.</summary>
internal sealed class AnomalyTask : RowTask
{
    public const string Model = "density";

    // The model without stored training rows, which is also all that a federation trains.
    private const string Gaussians = "gaussians";

    private const double LearningRate = 0.04, FederatedRate = 0.02;
    private const int ManyRows = 1_000_000, LargestBatch = 12_288, MostValuesInBatch = 1 << 19;

    private static readonly TaskTraits Labeled = TraitsOf(
        ModelTasks.Anomaly,
        "--task anomaly learns from normal rows without labels; leave a column of labels out with --ignore, and pass it to skein evaluate");

    public override TaskTraits Traits { get; } = Labeled with
    {
        Goals = [ModelTasks.Anomaly],
        Options = [.. Labeled.Options.Except(["--target", "--positive", "--folds"]), "--false-alarm-rate"],
        Metrics = [TaskMetric.Loss],
    };

    /// <summary>
    /// Returns the default batch size. A step has many small operators, whose overhead workers cannot divide, and a few hundred steps fit
    /// the model. The activations grow with the features, so a wide table keeps a smaller batch.
    /// </summary>
    public static int GrowBatch(int batch, long rows, int features)
    {
        while (rows >= ManyRows && 2 * batch <= Math.Min(LargestBatch, MostValuesInBatch / features)) batch *= 2;
        return batch;
    }

    public override TablePlan PlanTable(TaskOptions options)
    {
        TablePlan plan = (options with { Target = Table.NoTarget }).PlanTable();
        // An initial model keeps its context under any rules.
        bool learnsContext = options.Rules.LearnsUsualLevels || options.Initial is not null;
        return DetectorPlan.From(plan with { Numbers = NumberFeatures.Raw }, learnsContext);
    }

    public override Workload Check(TaskOptions options)
    {
        PlanTable(options);
        return Outline(TableWorkload.Unfitted);
    }

    public override TaskData Prepare(TaskOptions options)
    {
        AnomalySettings? initial = options.Initial is null ? null : AnomalySettings.Of(options.Initial.Description);
        var settings = new AnomalySettings(options.FalseAlarmRate ?? initial?.FalseAlarmRate ?? AnomalySettings.DefaultRate);
        EncodedTable table = OpenTable(PlanTable(options), options);
        TablePreprocessor preprocessor = table.Preprocessor;
        int features = AnomalyFeatures.Of(preprocessor).Length;
        Hyperparameters defaults = TableWorkload.DefaultsFor(preprocessor, table.TrainingRows);
        if (options.Rules.GrowsDetectorBatch)
        {
            defaults = defaults with { BatchSize = GrowBatch(defaults.BatchSize, table.TrainingRows, features) };
        }

        int batch = TableBatchSize.Grow(defaults.BatchSize, preprocessor, table.TrainingRows, options.Rules, MostValuesInBatch / features);
        defaults = defaults with { BatchSize = batch };

        LevelFit? levels = null;
        float[][] stored = [];
        Workload network = Outline(defaults) with
        {
            Models = [new(Model, _ => Start()), new(Gaussians, _ => Start())],
            DescribeModel = model => settings.Describe(preprocessor, model),
        };
        DataReport report = table.Report.WithTarget("none (all rows count as normal)");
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

    public override IReadOnlyDictionary<string, object?> OptionsFixedBy(InitialModel initial) =>
        new Dictionary<string, object?> { ["--task"] = ModelTasks.Anomaly, ["--model"] = initial.Description.Architecture.Model };

    public override FederatedRecipe? Federate(DataSchema schema, TaskOptions options)
    {
        if (schema.HasTarget) return null;
        if (options.Model is not (null or Model or Gaussians))
        {
            throw new ArgumentException($"--task anomaly has only the model {Model} in a federation: omit --model");
        }

        var settings = new AnomalySettings(options.FalseAlarmRate ?? AnomalySettings.DefaultRate);
        return RecipeOf(schema, Model) with
        {
            Loss = AnomalyModel.Loss,
            Describe = pooled => settings.Describe(pooled!.With(NumberFeatures.Raw), Model),
            DefaultsAlone = (agreed, rows, _) =>
                Outline(TableWorkload.DefaultsFor(TablePreprocessor.FromJson(agreed.Preprocessing!), rows)).Defaults,
            Calibration = new(ScoreHistogram.Names(), Calibration.Count, Calibration.OfFederation),
            Defaults = new(Epochs: 2, BatchSize: 32, "adam", FederatedRate),
            SgdRate = FederatedRate,
        };
    }

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) =>
        new AnomalyModel(TablePreprocessor.FromJson(description.Preprocessing!), AnomalySettings.Of(description));

    public override Predictor CreatePredictor(string folder, ModelDescription description, nn.Module<Tensor, Tensor> module)
    {
        var preprocessor = TablePreprocessor.FromJson(description.Preprocessing!);
        return new AnomalyPredictor(description, preprocessor, Scores, module);

        float[] Scores(IReadOnlyList<Column> columns)
        {
            using Tensor features = tensor(preprocessor.Encode(columns), [columns[0].Length, preprocessor.Width]);
            return Calibration.Run(module, features).Scores;
        }
    }

    public override ModelDescription Calibrate(ScoreContext context) => Calibration.Fit(context);

    public override TaskScore Score(ScoreContext context) =>
        Calibration.Measure(context, context.Purpose == ScorePurpose.Initial ? InputOf(context.Options.Initial!) : null);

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
