using System.Text;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Schemas;
using Skein.Federated;
using Skein.Federated.Statistics;
using Skein.Training;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>A model of the partners' own data, which an agreed schema describes. A registered task supplies its recipe.</summary>
internal sealed class SchemaTask : FederatedTask
{
    private const string SchemaSource = "the coordinator's schema";

    private readonly LearningTask task;
    private readonly FederatedRecipe recipe;

    private SchemaTask(string json, string source, TaskOptions options)
    {
        Schema = Usage.OfData(() => DataSchema.Parse(json, source));
        (task, recipe) = PretrainedChoice.Opening(() => TaskRegistry.All
            .Select(one => (one, Recipe: one.Federate(Schema, options)!)).First(static offer => offer.Recipe is not null));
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

    public override FederatedCalibration? Calibration => recipe.Calibration;

    public override bool SuitsEdgeDevices => !IsPretrained && Schema.HasTarget;

    protected override PublishedTask Published =>
        new(null, IsPretrained ? Agree(null).Architecture.Model : Model, Schema.ToJson()) { Tokenizer = recipe.Tokenizer };

    /// <summary>Returns the task of a schema.</summary>
    /// <exception cref="UsageException">The schema is invalid, or the model is unknown.</exception>
    public static SchemaTask Of(DataSchema schema, string? model, double? falseAlarmRate = null) => new(
        schema.ToJson(), "the schema",
        new() { Model = model, Pretrained = PretrainedChoice.PathOf(model), FalseAlarmRate = falseAlarmRate });

    /// <summary>Returns the task of a coordinator, whose model is never a path on this device.</summary>
    public static SchemaTask Of(string json, string? model) => new(json, SchemaSource, new() { Model = model });

    /// <summary>Returns the task of a coordinator that fine-tunes a pretrained model.</summary>
    /// <param name="json">The coordinator's schema.</param>
    /// <param name="tokenizer">The checksum of the coordinator's tokenizer.</param>
    /// <param name="model">The device's <c>--model</c>.</param>
    /// <exception cref="UsageException">The device has no copy of that model.</exception>
    public static SchemaTask OfPretrained(string json, string tokenizer, string? model)
    {
        string folder = PretrainedChoice.PathOf(model)
            ?? throw new UsageException("the coordinator fine-tunes a pretrained model: pass your copy of its folder as --model FOLDER");
        var task = new SchemaTask(json, SchemaSource, new() { Model = model, Pretrained = folder });
        return task.recipe.Tokenizer == tokenizer
            ? task
            : throw new UsageException($"the tokenizer of {folder} differs from the coordinator's: use a copy of the same model folder");
    }

    /// <summary>Converts a model's description to the text that devices receive.</summary>
    public static string TextOf(ModelDescription description) => Encoding.UTF8.GetString(description.ToJson());

    /// <summary>Reads and checks labeled data; <see cref="PartyFile"/> describes the arguments.</summary>
    /// <exception cref="UsageException">A column is missing, a label is unknown, or a row is bad; names the file.</exception>
    public PartySamples Read(string path, TableOptions options, string? sourceColumn = null) =>
        Usage.OfData(() => recipe.Read(new(path, options, sourceColumn, NoticeLog.Raise)));

    public override Task<SimulationData> LoadAsync(SimulationJob job, ClientSplit split, CancellationToken cancellationToken) =>
        Task.FromResult<SimulationData>(OwnSimulationData.Read(job, this, split));

    public override Task<DeviceData> LoadAsync(DeviceJob job, OwnFiles? files, CancellationToken cancellationToken) =>
        DeviceData.LoadAsync(job, this, files!, cancellationToken);

    /// <summary>Scores a model on rows of this process, as <c>skein train</c> would.</summary>
    public TaskScore Score(ModelDescription description, nn.Module<Tensor, Tensor> model, TrainingData splits) => task.Score(
        new(new DescribedData(task, new(), description, _ => splits) { Splits = splits }, description, model, ReadingGroup.Alone));

    public override ModelDescription Agree(PooledStatistics? statistics) =>
        recipe.Describe(statistics is null ? null : ColumnPooling.Fit(Schema, statistics));

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription? agreed, long seed) => CreateAdapted(
        chosen =>
        {
            random.manual_seed(chosen);
            return recipe.CreateModel is { } create ? PretrainedChoice.Opening(create) : task.CreateModel(agreed!);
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
