using Skein.Data;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;
using Skein.Workloads.Tables;
using Skein.Workloads.Tables.Streaming;

namespace Skein.Workloads.Anomalies;

/// <summary>A task of <c>--task anomaly</c>, whose <see cref="DetectorModel"/> scores the rows of a table without labels.</summary>
internal abstract class DetectorTask : RowTask
{
    public override IReadOnlyDictionary<string, object?> OptionsFixedBy(InitialModel initial) =>
        new Dictionary<string, object?> { ["--task"] = ModelTasks.Anomaly, ["--model"] = initial.Description.Architecture.Model };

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

    public override TaskScore Score(ScoreContext context) =>
        Calibration.Measure(context, context.Purpose == ScorePurpose.Initial ? InputOf(context.Options.Initial!) : null);

    /// <summary>Returns the traits of a table task without the options about labels, and without the <paramref name="refused"/>.</summary>
    protected static TaskTraits DetectorTraits(string name, string summary, params string[] refused)
    {
        TaskTraits labeled = TraitsOf(name, $"{summary}; leave a column of labels out with --ignore, and pass it to skein evaluate");
        return labeled with
        {
            Goals = [ModelTasks.Anomaly],
            Options = [.. labeled.Options.Except(["--target", "--positive", "--folds", .. refused]), "--false-alarm-rate"],
            Metrics = [TaskMetric.Loss],
        };
    }

    protected static TablePlan PlanRawRows(TaskOptions options) =>
        (options with { Target = Table.NoTarget }).PlanTable() with { Numbers = NumberFeatures.Raw };

    protected static DataReport ReportOf(EncodedTable table) => table.Report.WithTarget("none (all rows count as normal)");

    protected static double ChooseRate(TaskOptions options)
    {
        double usual = options.Resolved.Choose("false-alarm-rate", AnomalySettings.DefaultRate);
        return options.FalseAlarmRate ?? (options.Initial is { } initial ? AnomalySettings.Of(initial.Description).FalseAlarmRate : usual);
    }
}
