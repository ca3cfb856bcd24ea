using Skein.Data.Anomalies;
using Skein.Data.Preprocessing.Plan;
using Skein.Preprocessing.Series;
using Skein.Workloads.Tables.Streaming;

namespace Skein.Workloads.Anomalies.Spikes;

/// <summary>Flags the numbers of a series that leave the trend of the rows before them.</summary>
internal sealed class SpikeTask : DetectorTask
{
    /// <summary>The value of <c>--model</c>.</summary>
    public const string Model = "spikes";

    private const int DefaultWindow = 30;
    private const string Summary =
        "--model spikes takes no labels and no gradient steps, and is configured by --window and --false-alarm-rate";

    public override TaskTraits Traits { get; } = DetectorTraits(Model, Summary, "--fit-workers").WithLearner(Model, "passes");

    public override string TuningProblem =>
        $"the loss of --model {Model} does not show how well it detects anomalies, so a study cannot choose by it: train with each "
        + "setting, and compare the models with skein evaluate --target on labeled rows";

    public override bool Claims(TaskOptions options) => options.Model == Model;

    public override TablePlan PlanTable(TaskOptions options)
    {
        options = WithWindow(options);
        if (options.Window <= SpikeStatistic.FewestEarlier)
        {
            throw new ArgumentException(
                $"--window {options.Window} is too short for --model spikes: pass at least {SpikeStatistic.FewestEarlier + 1}");
        }

        return DetectorPlan.ForSpikes(PlanRawRows(options));
    }

    public override Workload? Check(TaskOptions options)
    {
        PlanTable(options);
        return null;
    }

    public override TaskData Prepare(TaskOptions options)
    {
        EncodedTable table = OpenTable(PlanTable(options), options);
        if (SpikeModel.ListStatistics(table.Preprocessor) is [])
        {
            throw new InvalidDataException(
                $"{options.Data} has no series with more than {SpikeStatistic.FewestEarlier} values before its held-out rows, which "
                + "--model spikes needs: add rows, lower --validation-split, or omit --model");
        }

        ModelDescription description = new AnomalySettings(ChooseRate(options)).Describe(table.Preprocessor, Model);
        description = description with { Architecture = description.Architecture with { Workload = Name } };
        return new DescribedData(this, WithWindow(options), description, token => table.Load(token) with { Target = null })
        {
            Report = ReportOf(table),
            // The one pass keeps only a histogram for each column.
            Footprint = use => table.EstimateMemory(use, fit: default),
            Create = () => options.Initial?.LoadInto(CreateModel(description)) ?? CreateModel(description),
        };
    }

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) =>
        new SpikeModel(TablePreprocessor.FromJson(description.Preprocessing!), AnomalySettings.Of(description).FalseAlarmRate);

    public override ILearner Fit(LearnerContext context) => new SpikeLearner(context);

    public override ModelDescription Calibrate(ScoreContext context)
    {
        AnomalySettings settings = AnomalySettings.Of(context.Description) with { Threshold = ((SpikeModel)context.Model).Threshold };
        return settings.ApplyTo(context.Description);
    }

    public override TaskScore Score(ScoreContext context)
    {
        TaskScore score = base.Score(context);
        score.Note += $"; these rows count as normal, even their spikes; the first {SpikeStatistic.FewestEarlier} values of a series "
            + "raise no alarm";
        return score;
    }

    private static TaskOptions WithWindow(TaskOptions options)
    {
        int usual = options.Resolved.Choose("window", DefaultWindow);
        return options with { Window = options.Window ?? usual };
    }
}
