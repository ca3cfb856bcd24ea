using System.Text;
using Skein.Core.Files;
using Skein.Data;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Schemas;
using Skein.Training.Checkpointing;
using Skein.Workloads.Scheduling;
using Skein.Workloads.Tables;
using Skein.Workloads.Tables.Streaming;
using Skein.Workloads.Trees.Federated;

namespace Skein.Workloads.Trees;

/// <summary>Predicts one column of a table from the others, with gradient-boosted trees.</summary>
internal sealed class TreeTask : TableLearnerTask
{
    /// <summary>The value of <c>--model</c>.</summary>
    public const string Model = "trees";

    // The loss of fewer rows is too noisy to stop by.
    private const int FewestStoppingRows = 30;

    private const string Summary = "--model trees takes no gradient steps, and is configured by --trees and --tree-option";

    public override TaskTraits Traits { get; } = TraitsOf(Model, Summary, ["--trees", "--tree-option", .. TaskOptions.OfGoals])
        .WithLearner(Model, "boosting rounds") with
    {
        Files = [TreeModel.FileName],
    };

    /// <summary>Returns the fewest rows whose loss stops a training.</summary>
    public static int FewestToStopBy(TreeSettings settings) => settings.AsksToStop ? 1 : FewestStoppingRows;

    /// <summary>Returns the size of the trees of <c>--init-from</c> as text; 0 without any.</summary>
    public static long CountInitialBytes(TaskOptions options) =>
        options.Initial is { } initial ? new FileInfo(FileIn(initial.Folder)).Length : 0;

    public override Workload? Check(TaskOptions options)
    {
        SettingsOf(options);
        return base.Check(options);
    }

    public override TablePlan PlanTable(TaskOptions options) => options.PlanTable() with { Numbers = NumberFeatures.Raw };

    public override TaskData Prepare(TaskOptions options)
    {
        TreeSettings settings = SettingsOf(options);
        TablePlan plan = PlanTable(options);
        EncodedTable table = OpenTable(plan, options);
        IEnumerable<Notice> notes = settings.Check(table.Preprocessor.Target, new(table.Preprocessor));
        string objective = settings.ObjectiveOf(table.Preprocessor.Target);
        if (TreeSettings.IsExponential(objective))
        {
            Table share = options.OpenTables(plan).Training.ShareOf(options.Group, keepsColumns: false);
            options.Group.Together(() => CheckAmounts(share, plan.Roles.Target, objective));
        }

        var footprint = new TreeFootprint(table.Preprocessor, table.DistinctValues, table.TrainingRows, settings)
        {
            InitialBytes = CountInitialBytes(options),
        };
        return DataOf(options, table, notes, estimateFit: footprint.Estimate);
    }

    public override FederatedRecipe? Federate(DataSchema schema, TaskOptions options)
    {
        if (!Claims(options)) return null;
        if (schema.Image is not null) throw new ArgumentException("--model trees needs a table, but the schema describes images");
        TreeSettings settings = ParseSettings(options);
        settings.Check(schema.ToTarget(), features: null);
        (int? rounds, List<string> defaults) = settings.ChooseFederatedDefaults(options.Resolved);
        return settings.Unsummable is { } option
            ? throw new ArgumentException($"--tree-option {option} cannot be federated, because the sites exchange only sums: remove it")
            : RecipeOf(schema, Model) with
            {
                Describe = pooled => Describe(pooled!.With(NumberFeatures.Raw)),
                LossFor = null,
                Learner = new FederatedTrees(options, settings),
                DefaultTrees = rounds,
                DefaultTreeOptions = defaults,
            };

        ModelDescription Describe(TablePreprocessor raw)
        {
            settings.Check(raw.Target, new(raw));
            return TableModels.Describe(raw) with { Architecture = new(Model, Model) };
        }
    }

    public override string GetTrainingLossUnit(TaskData data) => SettingsOf(data.Options).LossOptions is [_, ..] options
        ? $"LightGBM's {options} for {MetricUnits.Describe(data.Splits!.Target!)}"
        : MetricUnits.InferLossUnit(data);

    public override bool? IsWholeNumber(string parameter) => TreeOption.Get(parameter).IsWhole;

    public override long CountValues(nn.Module model) => ((TreeModel)model).ValueCount;

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) =>
        new TreeModel(TablePreprocessor.FromJson(description.Preprocessing!));

    public override nn.Module<Tensor, Tensor> Load(string folder, ModelDescription description)
    {
        string file = FileIn(folder);
        var model = (TreeModel)CreateModel(description);
        try
        {
            using var text = new StreamReader(BoundedFile.Open(file));
            model.Read(text, file);
            if (description.WeightsSha256 is null) return model;
            string checksum = ParameterChecksum.Of(model);
            SafeTensors.Load(Path.Combine(folder, ModelFolder.WeightsFile), model);
            return checksum == ParameterChecksum.Of(model) ? model : throw new InvalidDataException(
                $"{file} is damaged or belongs to another model. If you changed it on purpose, remove 'weights_sha256' from "
                + ModelFolder.DescriptionFile);
        }
        catch
        {
            model.Dispose();
            throw;
        }
    }

    public override ILearner Fit(LearnerContext context)
    {
        TreeSettings settings = SettingsOf(context.Options);
        TrainingData data = context.Splits;
        (TreeRows training, TreeRows? stopping) = Divide(data, settings, context.Options, SharedReading.Of(context.Group));
        bool weightsClasses = context.Options.Rules.WeightsClassesWhenStopping;
        if (stopping is not null && !weightsClasses) stopping = stopping with { TakesClassWeights = false };
        if (stopping is null && data is { Validation: not null, Target: { Metric: { } metric, OptimizesDecisions: false } })
        {
            ReportIdleMetric(context, settings, metric);
        }

        // After --folds, early stopping in the folds has chosen the number of steps.
        if (data.Validation is null && settings.Patience > 0) settings = settings.WithRounds(settings.MaxRounds(stopsEarly: true));
        var model = (TreeModel)context.Model;
        if (context is { Saved: null, Options.Initial: { } initial })
        {
            using var earlier = (TreeModel)Load(initial.Folder, initial.Description);
            model.Content = model.Inherit(earlier);
        }

        KeptBins? bins = context.Cache?.Get<KeptBins>();
        var learner = new TreeLearner(model, training, stopping, settings, context.Teams, context.Saved, bins: bins);
        learner.AnnounceSize(training.PooledCount);
        return learner;
    }

    public override ModelDescription Calibrate(ScoreContext context)
    {
        ModelDescription description = base.Calibrate(context);
        return TreeColumns.RemoveUnusedValues(description, [(TreeModel)context.Model]);
    }

    public override FitCost? MeasureFit(TaskData data)
    {
        TreeSettings settings = SettingsOf(data.Options);
        if (!settings.IsInvariant) return null;
        return TreeCost.Measure(TablePreprocessor.FromJson(data.Describe(Model).Preprocessing!), data.Splits!.Train, settings);
    }

    protected override void AddFiles(ModelToSave saved, string staged)
    {
        IEnumerable<string> text = TreeColumns.Format((TreeModel)saved.Model!, saved.Description);
        DurableFile.Write(Path.Combine(staged, TreeModel.FileName), file =>
        {
            foreach (string piece in text) file.Write(Encoding.UTF8.GetBytes(piece));
        });
    }

    private static TreeSettings ParseSettings(TaskOptions options) =>
        TreeSettings.Parse(options.Trees, options.TreeOption, options.Seed).WithScaledCategoryLimits();

    private static TreeSettings SettingsOf(TaskOptions options)
    {
        TreeSettings own = ParseSettings(options);
        if (options.Initial is { } initial) own = own.Continuing(TreeText.ParametersIn(File.ReadLines(FileIn(initial.Folder))));
        return own.Resolve(options.Resolved);
    }

    private static string FileIn(string folder) => Path.Combine(folder, TreeModel.FileName) is var file && File.Exists(file)
        ? file
        : throw new InvalidDataException($"{folder} is incomplete: {TreeModel.FileName} is missing");

    // A pass of its own, because the encoded rows are cached for any objective, and no longer know their places in the files.
    private static void CheckAmounts(Table table, string target, string objective)
    {
        foreach (TableBatch batch in table.Read(new ColumnSpec(target, ColumnKind.Number)))
        {
            for (int row = 0; row < batch.RowCount; row++)
            {
                if (!TreeSettings.Refuses(objective, batch[0].Numbers[row])) continue;
                throw new InvalidDataException(
                    $"{batch.Locate(row)}: the target '{target}' is {batch[0].Format(row)}, which --tree-option objective={objective} "
                    + "cannot fit: correct or remove such rows, or train without the option");
            }
        }
    }

    private static void ReportIdleMetric(LearnerContext context, TreeSettings settings, string metric)
    {
        string problem = $"--metric {metric} does not choose the number of trees, because early stopping "
            + $"{(settings.Patience == 0 ? "is off" : "has too few rows")}: remove --metric, or pass --tree-option early_stopping_round=30";
        // A blend has another use for the metric, and the option of an initial model or of a stored run cannot be removed.
        bool isContradiction = settings.Patience == 0 && context is { Saved: null, Options: { Model: "trees", Metric: not null } };
        if (isContradiction) throw new InvalidDataException(problem);
        if (context.Group.Rank == 0) NoticeLog.Raise(NoticeCode.UnusedOption, problem);
    }

    // The rows that report the score must not choose the number of trees.
    private static (TreeRows Training, TreeRows? Stopping) Divide(
        TrainingData data, TreeSettings settings, TaskOptions options, ReadingGroup peers)
    {
        var all = new TreeRows(data.Train);
        if (settings.Patience == 0 || data.Validation?.Data is not { } validation) return (all, null);
        int fewest = FewestToStopBy(settings);
        if (validation != data.Test) return (all, validation.Count < fewest ? null : new(validation));
        if (all.Count / 10 < fewest) return (all, null);
        RowRole[] roles = InnerSplits.HoldOutForStopping(data.Split!.TrainingKeys(), options.Seed, options.Decisions);
        return (With(RowRole.Training), With(RowRole.Validation) is { Count: > 0 } stopping ? stopping : null);

        TreeRows With(RowRole role) => all.Where(row => roles[row] == role, peers);
    }
}
