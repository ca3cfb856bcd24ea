using Skein.Core.Migrations;
using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Encoders;
using Skein.Workloads.Tables.Streaming;

namespace Skein.Workloads.Tables;

/// <summary>Creates the workload that learns to predict one column of a table from the others.</summary>
/// <remarks>
/// The default epochs and batch size depend on the number of rows, and not on the number of workers. A strategy whose workers never
/// synchronize cannot stop early, so it trains all epochs. A skewed target is learned with the Tweedie loss, and is never predicted below
/// zero.
/// </remarks>
public static class TableWorkload
{
    private const int SmallestBatch = 96, UsualSteps = 2000, TokenSteps = 600, FewestEpochs = 10, MaxEpochs = 200;
    private const double EpisodeWeightDecay = 3;

    internal static readonly Hyperparameters Unfitted = new(FewestEpochs, SmallestBatch, "adamw", 6e-3, WarmupSteps: 50, WeightDecay: 0.3);

    /// <summary>Returns a workload that reads no data until it is inspected or loaded.</summary>
    /// <param name="prepare">Reads the table; called at most once, and not at all if its rows are in the cache.</param>
    /// <param name="streaming">Null for the defaults.</param>
    internal static Workload Create(Func<PreparedTable> prepare, TableStreaming? streaming = null) =>
        Outline(DeferredWorkload.Unfitted).FittedBy(() => CreateForProgram(prepare, streaming ?? new()));

    /// <summary>Returns the workload for a prepared table, with defaults that suit its size. A large table is streamed.</summary>
    public static Workload Create(PreparedTable table)
    {
        ArgumentNullException.ThrowIfNull(table);
        return CreateForProgram(() => table, new());
    }

    /// <summary>Returns a workload that starts from any initial model of a job. The table must keep that model's preprocessing.</summary>
    internal static Workload Create(Func<EncodedTable> open, TaskOptions job) =>
        Outline(DeferredWorkload.Unfitted).FittedBy(() => Create(open(), job));

    internal static Workload Create(EncodedTable table, TaskOptions job)
    {
        InitialModel? initial = job.Initial;
        TablePreprocessor preprocessor = table.Preprocessor;
        Workload outline = Outline(CreateModel, table) with { DescribeModel = Describe, EstimateHostMemory = EstimateMemory };
        // A plan builds no model in this process, but passes its sizes on.
        if (initial is null) TableModels.ChooseSizes(preprocessor, job.Model ?? outline.Models[0].Name, job.Resolved);
        var size = new JobSize(table.TrainingRows);
        Workload fitted = outline with
        {
            Size = size,
            Defaults = ChooseRecipe("mlp", size.Samples).Settings,
            Recipes = (model, other) => new(ChooseRecipe(model, other.Samples)) { SplitsExactly = true },
        };
        return fitted.WithData(table.Report, table.Load);

        Recipe ChooseRecipe(string model, long rows)
        {
            if (model == TableModels.Linear) return new(ChooseLinear(table, rows), Hyperparameters.CosineDecay);
            Hyperparameters usual = DefaultsFor(preprocessor, rows, table.Rules.DividesLargeTables);
            Hyperparameters scaled = TableBatchSize.Scale(usual, preprocessor, rows);
            return new(scaled, Hyperparameters.CosineDecay)
            {
                SmallestScaledBatch = scaled.BatchSize > usual.BatchSize ? usual.BatchSize : null,
                ContinuesModel = initial?.HasAllOutputs(preprocessor.Target.Width) == true,
            };
        }

        MemoryNeed? EstimateMemory(MemoryUse use) => TableModels.Names.Contains(use.Model)
            ? table.EstimateMemory(use, TableModels.EstimateMemory(preprocessor, table.TrainingRows, use))
            : null;

        ModelDescription Describe(string model) => initial is null
            ? TableModels.Describe(preprocessor, model, job.Resolved)
            : TableModels.Describe(preprocessor, model) with { Architecture = initial.Description.Architecture };

        nn.Module<Tensor, Tensor> CreateModel(string model)
        {
            nn.Module<Tensor, Tensor> network = TableModels.Create(Describe(model));
            if (initial is null) return network;
            using nn.Module trained = initial.LoadInto(TableModels.Create(initial.Description));
            TableModels.StartFrom(network, preprocessor, trained, initial.Table!);
            return network;
        }
    }

    private static Workload CreateForProgram(Func<PreparedTable> prepare, TableStreaming streaming)
    {
        // The cache must not return the rows that other rules have split.
        ProgramRules.FindForTable();
        if (streaming.Identify is { } identify) streaming = streaming with { Identify = () => $"{identify()}\n{ResumedData.Value}" };
        Data.Table? test = null;
        var table = EncodedTable.Open(Prepare, streaming);
        // Cached rows come without their table.
        table.OpenTest = () => (test ?? prepare().TestData)!.Whole;
        return Create(table, new TaskOptions { DataRules = table.Rules.Version });

        PreparedTable Prepare()
        {
            PreparedTable prepared = prepare();
            test = prepared.TestData;
            return prepared;
        }
    }

    private static Hyperparameters ChooseLinear(EncodedTable table, long rows)
    {
        TablePreprocessor preprocessor = table.Preprocessor;
        if (TfIdf.Leads(preprocessor))
        {
            return TfIdf.ChooseDefaults(preprocessor.Target, rows) with { MaxGradientNorm = TfIdf.ChooseGradientNorm(preprocessor) };
        }

        Hyperparameters defaults = DefaultsFor(preprocessor, rows, table.Rules.DividesLargeTables);
        // Correlated amounts converge slowly.
        return IsLeastSquares(preprocessor) ? defaults with { LearningRate = 0.1, WeightDecay = 0.003 } : DefaultsOf("linear", defaults);
    }

    private static Workload Outline(Func<string, nn.Module<Tensor, Tensor>> create, EncodedTable? table = null)
    {
        Hyperparameters linear = table is null ? DefaultsOf("linear", Unfitted) : ChooseLinear(table, table.TrainingRows);
        bool textLeads = table is not null && TfIdf.Leads(table.Preprocessor);
        ModelChoice[] models =
        [
            new("mlp", _ => create("mlp"), TensorPlan: static _ => TableMlp.TensorPlan),
            new("linear", _ => create("linear"), linear),
        ];
        // The first model is the default.
        if (textLeads) Array.Reverse(models);
        return new Workload
        {
            Name = TableModels.WorkloadName,
            Description = "predicts one column of a table from the others",
            Models = models,
            Defaults = Unfitted,
            Loss = table is null ? TableModels.Loss : TableModels.LossFor(table.Preprocessor.Target),
            LearningRateSchedule = Hyperparameters.CosineDecay,
        };
    }

    internal static Hyperparameters DefaultsFor(TablePreprocessor preprocessor, long rows, bool growsBatch = false)
    {
        int batch = SmallestBatch * (rows < 30_000 ? 1 : rows < 300_000 ? 4 : rows < 1_000_000 || !growsBatch ? 16 : 64);
        long stepsPerEpoch = (rows + batch - 1) / batch;
        bool hasOnlyTokens = TableModels.HasOnlyTokens(preprocessor);
        int epochs = (int)Math.Clamp((hasOnlyTokens ? TokenSteps : UsualSteps) / stepsPerEpoch, FewestEpochs, MaxEpochs);
        Hyperparameters defaults = Unfitted with { BatchSize = batch, Epochs = epochs };
        if (TableModels.HasEpisodes(preprocessor)) return defaults with { WeightDecay = EpisodeWeightDecay };
        return hasOnlyTokens ? defaults with { LearningRate = 1e-2, WeightDecay = 0.2 } : defaults;
    }

    internal static Hyperparameters DefaultsOf(string model, Hyperparameters ofTable) =>
        model == "linear" ? ofTable with { LearningRate = 3e-2, WeightDecay = 0.01 } : ofTable;

    /// <summary>Returns whether the model is a linear regression without words to overfit, which is trained to convergence.</summary>
    internal static bool IsLeastSquares(TablePreprocessor preprocessor) => !preprocessor.Columns.OfType<TokenEncoder>().Any()
        && preprocessor.Columns.Any(static column => column is NumberEncoder { IsLinear: true });
}
