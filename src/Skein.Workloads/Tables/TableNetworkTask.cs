using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Stages;
using Skein.Data.Schemas;
using Skein.Preprocessing.Csv;
using Skein.Workloads.Tables.Streaming;

namespace Skein.Workloads.Tables;

/// <summary>Predicts one column of a table from the others, with a network.</summary>
/// <remarks>
/// If the class rarely changes along a date column, the rows are a few long episodes, which a flexible model would memorize. The MLP then
/// gets no piecewise-linear encoding and ten times the weight decay.
/// </remarks>
internal sealed class TableNetworkTask : RowTask
{
    private const string TextFeatures = "text-features";

    // How the default model reads texts, by the names that runs store.
    private static readonly Dictionary<string, NgramUse> TextChoices = new()
    {
        ["words"] = NgramUse.Never,
        ["tf-idf"] = NgramUse.Leading,
        ["tf-idf-products"] = NgramUse.Multiplied,
        ["tf-idf-embedded"] = NgramUse.Embedded,
    };

    // A linear model of text has no layers for these to work on.
    private static readonly string[] LayerOptions = ["--lora", "--sparsity", "--quantization-aware", "--activation-checkpointing"];

    public override TaskTraits Traits { get; } = TraitsOf(
        TableModels.WorkloadName, "it is read as a table, whose --target is predicted from the other columns", [.. TaskOptions.OfGoals]);

    public override bool Claims(TaskOptions options) => true;

    public override TablePlan PlanTable(TaskOptions options) => options.PlanTable() with
    {
        IsLinear = options.Model == TableModels.Linear && FindStoredChoice(options) is null && options.Rules.StandardizesLinearInputs,
        Ngrams = options.Rules.CountsNgrams ? ChooseNgrams(options) : NgramUse.Never,
    };

    public override Workload Check(TaskOptions options)
    {
        TablePlan plan = PlanTable(options);
        return TableWorkload.Create(() => OpenTable(plan, options), options);
    }

    public override TaskData Prepare(TaskOptions options)
    {
        EncodedTable table = OpenTable(PlanTable(options), options);
        RecordChoice(table.Preprocessor, options);
        var data = new NetworkData(this, options, TableWorkload.Create(table, options));
        string? note = options is { Model: null, Rules.CountsNgrams: true } ? ExplainDefault(table.Preprocessor, options) : null;
        if (options.Model is null) note ??= ExplainEpisodes(table.Preprocessor);
        if (note is not null) data.Report = table.Report.With([new(NoticeCode.ModelChoice, note)]);
        return data;
    }

    // A user's workload may have the preprocessing of a table too.
    public override IReadOnlyDictionary<string, object?>? OptionsFixedBy(InitialModel initial) =>
        initial.Description.Architecture is { Workload: TableModels.WorkloadName, Model: var model }
            ? initial.SupervisedOptions(model)
            : null;

    public override FederatedRecipe Federate(DataSchema schema, TaskOptions options)
    {
        string model = options.Model ?? TableModels.Names[0];
        if (!TableModels.Names.Contains(model)) throw TableModels.Unknown(model);
        Func<TablePreprocessor, ModelDescription> describe = TableModels.PlanDescription(model, options.Resolved);
        return RecipeOf(schema, model) with
        {
            Describe = pooled => describe(pooled!),
            SmallModel = TableModels.Linear,
            DescribeAlone = static agreed => agreed with
            {
                Architecture = TableModels.Describe(TablePreprocessor.FromJson(agreed.Preprocessing!)).Architecture,
            },
        };
    }

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) => TableModels.Create(description);

    private static string? ExplainDefault(TablePreprocessor preprocessor, TaskOptions options)
    {
        const string Network = "--model mlp trains a network instead", Linear = "--model linear reads it as TF-IDF";
        if (!preprocessor.Columns.OfType<TextEncoder>().Any()) return null;
        if (TfIdf.IsOnlyInput(preprocessor)) return $"all inputs are text, so the model is linear, on TF-IDF; {Network}";
        if (TfIdf.HasProducts(preprocessor))
        {
            return "the text's effect depends on other columns, so the model is linear, on TF-IDF, those columns and their products; "
                + $"--model linear leaves out the products, and {Network}";
        }

        if (TfIdf.Leads(preprocessor)) return $"the text matters, so the model is linear, on TF-IDF and the other columns; {Network}";
        if (FindChoice(preprocessor) == NgramUse.Embedded)
        {
            return "other columns have a non-linear effect, so the model is an mlp that reads the text as TF-IDF; "
                + "--model linear is faster, and with an explicit --model mlp it reads the words instead";
        }

        if (!options.Rules.ProbesText) return $"a network reads the text; {Linear}, which is usually faster";
        return ExplainNetwork(preprocessor, options) is { } reason ? $"a network reads the text, because {reason}; {Linear}" : null;
    }

    private static string? ExplainEpisodes(TablePreprocessor preprocessor)
    {
        string[] dates = [.. from date in preprocessor.Columns.OfType<DateTimeEncoder>() where date.HasEpisodes select date.Name];
        if (dates is []) return null;
        return $"'{preprocessor.Target.Name}' changes rarely along {NameLookup.List(dates)}, so the model is regularized more strongly";
    }

    // Null if a sample has shown that a linear model gains nothing from the text, which leaves the user nothing to try.
    private static string? ExplainNetwork(TablePreprocessor preprocessor, TaskOptions options)
    {
        if (NeedsLayers(options)) return "this job's options need layers";
        if (preprocessor.Target.Width > TextProbeStage.MaxClasses) return $"there are over {TextProbeStage.MaxClasses:N0} classes";
        return preprocessor.Columns.OfType<SequenceEncoder>().FirstOrDefault() is { } sequence ? $"'{sequence.Name}' is a sequence" : null;
    }

    private static NgramUse ChooseNgrams(TaskOptions options)
    {
        bool probes = options.Rules.ProbesText;
        if (FindStoredChoice(options) is { } stored) return stored;
        if (options.Model == TableModels.Linear) return probes ? NgramUse.Leading : NgramUse.Always;
        if (options.Model is not null || NeedsLayers(options)) return NgramUse.Never;
        return probes ? NgramUse.Probed : NgramUse.ForTextClassifiers;
    }

    // A job.json names the model even if Skein chose it, so this choice goes before the meaning of --model.
    private static NgramUse? FindStoredChoice(TaskOptions options)
    {
        if (!options.Rules.ProbesText || options.Initial is not null || options.Resolved.Find(TextFeatures) is not { } name) return null;
        if (TextChoices.TryGetValue(name, out NgramUse use)) return use;
        throw new ArgumentException($"'resolved' has {TextFeatures}={name}; choose one of: {string.Join(", ", TextChoices.Keys)}");
    }

    private static void RecordChoice(TablePreprocessor preprocessor, TaskOptions options)
    {
        bool hasChosen = options is { Model: null, Rules.ProbesText: true } && preprocessor.Columns.OfType<TextEncoder>().Any();
        NgramUse? use = FindStoredChoice(options) ?? (hasChosen ? FindChoice(preprocessor) : null);
        if (use is not null) RecordChoice(options.Resolved, use.Value);
    }

    /// <summary>Records how a model reads its texts.</summary>
    public static void RecordChoice(ResolvedGroup resolved, NgramUse use) =>
        resolved.Record(TextFeatures, TextChoices.First(choice => choice.Value == use).Key);

    /// <summary>Returns how a fitted model reads its texts.</summary>
    public static NgramUse FindChoice(TablePreprocessor preprocessor)
    {
        if (TfIdf.HasProducts(preprocessor)) return NgramUse.Multiplied;
        if (TfIdf.Leads(preprocessor)) return NgramUse.Leading;
        return preprocessor.Columns.OfType<EmbeddedTextEncoder>().Any() ? NgramUse.Embedded : NgramUse.Never;
    }

    private static bool NeedsLayers(TaskOptions options) =>
        options is { DefersWeights: true, Strategy: not "sharded" } || options.Given.Any(LayerOptions.Contains);
}
