using System.Text;
using Skein.Data;
using Skein.Data.Schemas;
using Skein.Federated;
using Skein.Federated.Statistics;
using Skein.Training;
using Skein.Workloads;
using Skein.Workloads.Anomalies;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>A model of the partners' own data, which an agreed schema describes. A registered task supplies its recipe.</summary>
internal sealed class SchemaTask : FederatedTask
{
    private const string SchemaSource = "the coordinator's schema";

    private readonly LearningTask task;
    private readonly FederatedRecipe recipe;

    private SchemaTask(string json, string source, string? model, string? pretrained)
    {
        Schema = BadInput.Refuse(() => DataSchema.Parse(json, source));
        (task, recipe) = PretrainedChoice.Opening(() => TaskRegistry.All
            .Select(one => (one, Recipe: one.Federate(Schema, model, pretrained)!)).First(static offer => offer.Recipe is not null));
        Plan = recipe.PoolsStatistics ? ColumnPooling.PlanOf(Schema) : null;
    }

    public DataSchema Schema { get; }

    public override string Name => task.Name;

    public override string Model => recipe.Model;

    public override StatisticsPlan? Plan { get; }

    public override string DefaultOptimizer => recipe.Defaults.Optimizer;

    public override Func<Tensor, Tensor, Tensor> Loss => recipe.Loss;

    /// <summary>Whether every party loads the model from a folder of its own.</summary>
    public bool IsPretrained => recipe.Tokenizer is not null;

    /// <summary>Whether the model is an anomaly detector, whose threshold must be set after the last round.</summary>
    public bool IsDetector => !Schema.HasTarget;

    private double? FalseAlarmRate { get; init; }

    protected override PublishedTask Published =>
        new(null, IsPretrained ? Describe(null).Architecture.Model : Model, Schema.ToJson()) { Tokenizer = recipe.Tokenizer };

    /// <summary>Returns the task of a schema.</summary>
    /// <exception cref="UsageException">The schema is invalid, or the model is unknown.</exception>
    public static SchemaTask Of(DataSchema schema, string? model, double? falseAlarmRate = null) =>
        new(schema.ToJson(), "the schema", model, PretrainedChoice.PathOf(model)) { FalseAlarmRate = falseAlarmRate };

    /// <summary>Returns the task of a coordinator, whose model is never a path on this device.</summary>
    public static SchemaTask Of(string json, string? model) => new(json, SchemaSource, model, pretrained: null);

    /// <summary>Returns the task of a coordinator that fine-tunes a pretrained model.</summary>
    /// <param name="json">The coordinator's schema.</param>
    /// <param name="tokenizer">The checksum of the coordinator's tokenizer.</param>
    /// <param name="model">The device's <c>--model</c>.</param>
    /// <exception cref="UsageException">The device has no copy of that model.</exception>
    public static SchemaTask OfPretrained(string json, string tokenizer, string? model)
    {
        string folder = PretrainedChoice.PathOf(model)
            ?? throw new UsageException("the coordinator fine-tunes a pretrained model: pass your copy of its folder as --model FOLDER");
        var task = new SchemaTask(json, SchemaSource, model, folder);
        return task.recipe.Tokenizer == tokenizer
            ? task
            : throw new UsageException($"the tokenizer of {folder} differs from the coordinator's: use a copy of the same model folder");
    }

    /// <summary>Converts a model's description to the text that devices receive.</summary>
    public static string TextOf(ModelDescription description) => Encoding.UTF8.GetString(description.ToJson());

    /// <summary>Reads and checks labeled data; <see cref="PartyFile"/> describes the arguments.</summary>
    /// <exception cref="UsageException">A column is missing, a label is unknown, or a row is bad; names the file.</exception>
    public PartySamples Read(string path, TableOptions options, string? sourceColumn = null) =>
        BadInput.Refuse(() => recipe.Read(new(path, options, sourceColumn, NoticeLog.Raise)));

    /// <summary>Returns the content of <c>model.json</c>, given the statistics of <see cref="Plan"/> if there is one.</summary>
    public ModelDescription Describe(PooledStatistics? statistics)
    {
        ModelDescription description = recipe.Describe(statistics is null ? null : ColumnPooling.Fit(Schema, statistics));
        return FalseAlarmRate is { } rate ? new AnomalySettings(rate).ApplyTo(description) : description;
    }

    /// <summary>Builds the model, with parameters that depend only on the seed.</summary>
    public nn.Module<Tensor, Tensor> CreateModel(ModelDescription description, long seed) => CreateAdapted(
        chosen =>
        {
            random.manual_seed(chosen);
            return recipe.CreateModel is { } create ? PretrainedChoice.Opening(create) : task.CreateModel(description);
        },
        seed);

    public override LoraOptions Configure(LoraOptions lora) => recipe.ConfigureLora(lora);

    public override LocalTraining LocalDefaults(string optimizer) => new(recipe.Defaults.Epochs, recipe.Defaults.BatchSize, optimizer switch
    {
        LocalTraining.Sgd => recipe.SgdRate,
        "momentum" => recipe.SgdRate / 5,
        _ => (Lora is null ? null : recipe.LoraRate) ?? recipe.Defaults.LearningRate,
    });
}
