using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Data.Series;
using Skein.Workloads.Tables;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Anomalies;

/// <summary>Learns what the rows of a table without labels look like, and scores how strange a new one is.</summary>
internal sealed class AnomalyTask : LearningTask, IScoredTask
{
    public const string Model = "density", RateOption = "--false-alarm-rate";

    private const double LearningRate = 0.04, FederatedRate = 0.02;

    private static readonly UnlabeledRows Rows = new();

    public override string Name => ModelTasks.Anomaly;

    public override string Summary =>
        "--task anomaly learns from normal rows without labels; leave a column of labels out with --ignore, and pass it to skein evaluate";

    public override IReadOnlyList<string> Goals => [ModelTasks.Anomaly];

    public override IReadOnlyList<string> Options => [.. Rows.Options, RateOption];

    public override string PreprocessingKind => TablePreprocessor.Kind;

    public override ExportedInput ExportedInput => ExportedInput.Table;

    public override bool PredictsFiles => true;

    public IReadOnlyList<TaskMetric> Metrics => [new("loss", Maximizes: false)];

    public override bool Claims(TaskOptions options) => options.Goal == ModelTasks.Anomaly;

    public override Workload Create(TaskOptions options)
    {
        AnomalySettings? initial = options.Initial is null ? null : AnomalySettings.Of(options.Initial.Description);
        var settings = new AnomalySettings(options.Get<double?>(RateOption) ?? initial?.FalseAlarmRate ?? AnomalySettings.DefaultRate);
        Workload table = Rows.Create(options with { WindowStatistics = [WindowStatistic.Mean, WindowStatistic.Std] });
        var outline = new Workload
        {
            Name = Name,
            Description = "finds the rows of a table that are unlike the normal ones",
            Models = [new(Model, static _ => throw new InvalidOperationException("the model depends on its data: use the fitted one"))],
            Defaults = DefaultsFor(table),
            Loss = AnomalyModel.Loss,
            LearningRateSchedule = TableWorkload.CosineDecay,
        };
        return outline.FittedBy(() =>
        {
            DataInspection rows = table.InspectData!();
            var preprocessor = TablePreprocessor.FromJson(rows.Fitted.DescribeModel!(TableModels.Names[0]).Preprocessing!);
            // A table that is too wide is refused before any worker starts.
            _ = AnomalyFeatures.Of(preprocessor);
            return Fitted(settings);

            Workload Fitted(AnomalySettings chosen) => outline with
            {
                Models = [new(Model, _ => Start(preprocessor, chosen, options.Initial))],
                Defaults = DefaultsFor(rows.Fitted),
                DescribeModel = _ => chosen.Describe(preprocessor),
                InspectData = () => new(Fitted(chosen), rows.Report),
                PrepareAsync = async cancellationToken =>
                {
                    TrainingData data = await rows.Fitted.LoadAsync(cancellationToken).ConfigureAwait(false);
                    IReadOnlyDictionary<string, float> drift =
                        initial?.Drift ?? Drift.Of(preprocessor, data.Train, data.Split!.Of(RowRole.Training).Times);
                    // The held-out rows set the threshold, so they must not also choose the model by early stopping.
                    data = data with { Target = null, Validation = new(data.Validation!.Data) };
                    return data with { Fitted = Fitted(chosen with { Drift = drift }) };
                },
            };
        });
    }

    public override IReadOnlyDictionary<string, object?> OptionsFixedBy(InitialModel initial) =>
        new Dictionary<string, object?> { ["--task"] = ModelTasks.Anomaly, ["--model"] = Model };

    public override Func<Tensor, Tensor> InputOf(InitialModel initial) => Rows.InputOf(initial);

    public override FederatedRecipe? Federate(DataSchema schema, string? model, string? pretrained)
    {
        if (schema.HasTarget) return null;
        if (model is not (null or Model)) throw new ArgumentException($"--task anomaly has only the model {Model}: omit --model");
        return Rows.Federate(schema, null, null)! with
        {
            Model = Model,
            Loss = AnomalyModel.Loss,
            Describe = static pooled => new AnomalySettings(AnomalySettings.DefaultRate).Describe(pooled!.With(NumberFeatures.Raw)),
            Defaults = new(Epochs: 2, BatchSize: 32, "adam", FederatedRate),
            SgdRate = FederatedRate,
        };
    }

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) =>
        new AnomalyModel(TablePreprocessor.FromJson(description.Preprocessing!), AnomalySettings.Of(description).Drift);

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

    public ModelDescription Calibrate(ScoreContext context) =>
        Calibration.Apply(context.Description, Calibration.Count(context.Model, context.Data.Validation!.Data));

    public TaskScore Score(ScoreContext context) => Calibration.Measure(
        context.Description, context.Model, context.Data,
        context.Purpose == ScorePurpose.Initial ? InputOf(context.Options.Initial!) : null);

    private static Hyperparameters DefaultsFor(Workload table) =>
        new(table.Defaults.Epochs, table.Defaults.BatchSize, "adam", LearningRate, WarmupSteps: 10);

    private AnomalyModel Start(TablePreprocessor preprocessor, AnomalySettings settings, InitialModel? initial)
    {
        var model = new AnomalyModel(preprocessor, settings.Drift);
        if (initial is null) return model;
        using var trained = (AnomalyModel)initial.LoadInto(CreateModel(initial.Description));
        model.StartFrom(trained);
        return model;
    }

    /// <summary>Reads, splits and caches the table as any other.</summary>
    private sealed class UnlabeledRows : TabularTask
    {
        public override IReadOnlyList<string> Options => [.. base.Options.Except(["--target", "--positive", "--folds"])];

        protected override NumberFeatures Numbers => NumberFeatures.Raw;
    }
}
