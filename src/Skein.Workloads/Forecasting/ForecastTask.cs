using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Series;
using Skein.Workloads.Tables;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trees;
using static TorchSharp.torch;

namespace Skein.Workloads.Forecasting;

/// <summary>
/// Forecasts many series with one model: exponential smoothing follows each series' level, trend and season, which trees cannot
/// extrapolate, and the trees of <see cref="TreeTask"/> correct it. The step is a feature, so no forecast is fed back into another.
/// </summary>
internal sealed class ForecastTask : LearningTask, ILearnerTask, IScoredTask
{
    private static readonly TreeTask Trees = new();

    // Forecasts of the same time have nearly the same error, so the rows are far fewer observations than they seem.
    private static readonly string[] TreeDefaults = ["early_stopping_round=30", "lambda_l2=30"];

    public override string Name => ModelTasks.Forecast;

    public override string Summary =>
        "--task forecast takes no gradient steps, and is configured by --horizon, --known-columns, --trees and --tree-option";

    public override IReadOnlyList<string> Goals => [ModelTasks.Forecast];

    public override IReadOnlyList<string> Options =>
    [
        .. TaskOptions.OfTables.Except(["--positive"]), "--group-column", "--time-column", "--horizon", "--known-columns", "--trees",
        "--tree-option",
    ];

    public override string PreprocessingKind => ForecastPlan.Kind;

    public override ExportedInput ExportedInput => ExportedInput.None;

    public override bool PredictsFiles => true;

    public override IReadOnlyList<string> Files => Trees.Files;

    public IReadOnlyList<TaskMetric> Metrics { get; } = [new("mae", false), new("rmse", false), new("mase", false)];

    /// <summary>Returns the function that runs a model's trees for a <see cref="Forecaster"/>.</summary>
    public static Func<float[], int, float[]> Running(nn.Module<Tensor, Tensor> model) => (features, rows) =>
    {
        using var scope = NewDisposeScope();
        return model.call(tensor(features, [rows, features.Length / rows])).data<float>().ToArray();
    };

    public override bool Claims(TaskOptions options) => options.Goal == ModelTasks.Forecast;

    public override IReadOnlyDictionary<string, object?> OptionsFixedBy(InitialModel initial)
    {
        var plan = ForecastPlan.Of(initial.Description.Preprocessing);
        return new Dictionary<string, object?>
        {
            ["--task"] = Name,
            ["--target"] = plan.Target,
            ["--time-column"] = plan.Time.Name,
            ["--group-column"] = plan.Group,
            ["--horizon"] = plan.Horizon,
        };
    }

    public override Workload Create(TaskOptions options)
    {
        Check(options);
        var settings =
            TreeSettings.Parse(options.Get<int?>("--trees"), options.Get<IReadOnlyList<string>>("--tree-option") ?? [], options.Seed);
        if (TreeSettings.IsExponential(settings.ObjectiveOf(new(Name))))
        {
            throw new ArgumentException("a forecast's trees predict errors of either sign: use objective=regression or huber");
        }

        var outline = new Workload
        {
            Name = Name,
            Description = "forecasts series",
            Models = [new(TreeTask.Model, static _ => throw new InvalidOperationException("the model depends on its data"))],
            Defaults = new(Epochs: 1, BatchSize: 4096, "sgd", LearningRate: 0.1),
            Loss = TableModels.Loss,
        };
        return outline.FittedBy(() =>
        {
            var data = new ForecastData(options);
            var description = new ModelDescription
            {
                Architecture = new(Name, TreeTask.Model),
                Task = Name,
                Preprocessing = data.Preprocessing(),
            };
            var features = TablePreprocessor.FromJson(description.Preprocessing);
            DataReport report = data.Report(settings.Check(features.Target, new(features)));
            ForecastRows training = Rows(double.NegativeInfinity, data.StoppingFrom), stopping = Rows(data.StoppingFrom, data.TestFrom);
            ForecastRows test = Rows(data.TestFrom, double.PositiveInfinity);
            training.PreprocessingDigest = description.DigestPreprocessing();
            Workload fitted = outline;
            return fitted = outline with
            {
                Models = [new(TreeTask.Model, _ => CreateModel(description))],
                DescribeModel = _ => description,
                InspectData = () => new(fitted, report),
                PrepareAsync = _ => Task.FromResult(new TrainingData(training, test) { Validation = new(stopping), Fitted = fitted }),
            };

            ForecastRows Rows(double from, double until) => new Backtest(data.Plan, data.Series, from, until) is { Count: > 0 } backtest
                ? new(data, backtest)
                : throw new InvalidDataException(
                    $"{options.Data} is too short for a backtest: its training, early-stopping and test spans each need a series with "
                    + $"two known values in them, after {data.Plan.WarmUp} step(s) of history");
        });
    }

    public ILearner Start(LearnerContext context) => Trees.Start(context with
    {
        Options = context.Options with
        {
            ValueOf = option => option == "--tree-option"
                ? (string[])[.. TreeDefaults, .. context.Options.Get<IReadOnlyList<string>>(option) ?? []]
                : context.Options.ValueOf(option),
        },
    });

    public ModelDescription Calibrate(ScoreContext context)
    {
        var stopping = (ForecastRows)context.Data.Validation!.Data;
        var plain = new ForecastCalibration(0, [], new(1, 1), new(1, 1));
        ForecastCalibration calibration =
            Calibrator.Run(stopping.Data, stopping.Backtest, new(stopping.Data.Plan, plain, Running(context.Model)));
        return context.Description with { Architecture = context.Description.Architecture with { Options = calibration.ToJson() } };
    }

    public TaskScore Score(ScoreContext context)
    {
        var test = (ForecastRows)context.Data.Test;
        var forecaster =
            Forecaster.Of(context.Description.Preprocessing, context.Description.Architecture.Options, Running(context.Model));
        bool isSeen = context.Purpose == ScorePurpose.Initial && test.Data.TestFrom < forecaster.Calibration.HeldOutFrom;
        const string Seen = "the initial model was fitted to times that are held out now, so the metrics may be too good";
        return test.Backtest.Score(forecaster, isSeen ? [new(NoticeCode.AlreadyTrained, Seen)] : []);
    }

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) => Trees.CreateModel(description);

    public override nn.Module<Tensor, Tensor> Load(string folder, ModelDescription description) => Trees.Load(folder, description);

    public override void Write(ModelToSave saved) => Trees.Write(saved);

    public override Predictor CreatePredictor(string folder, ModelDescription description, nn.Module<Tensor, Tensor> module) =>
        new ForecastPredictor(description, Running(module), module);

    private static void Check(TaskOptions options)
    {
        if (((string[])["--target", "--time-column", "--horizon"]).FirstOrDefault(option => options.ValueOf(option) is null) is { } absent)
        {
            throw new ArgumentException(
                $"--task forecast needs {absent}, as in --target sales --time-column day --horizon 14 [--group-column store]");
        }

        if (options.ValueOf("--threshold") is not null) throw new ArgumentException("--threshold does not apply to --task forecast");
        if (options.Initial is not null
            && ((string[])["--known-columns", "--ignore", "--column"]).FirstOrDefault(one => options.ValueOf(one) is not null) is { } kept)
        {
            throw new ArgumentException($"{kept} contradicts --init-from, whose model keeps its columns: remove the option");
        }
    }
}
