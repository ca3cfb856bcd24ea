using System.Text;
using Skein.Data;
using Skein.Data.Schemas;
using Skein.Federated;
using Skein.Federated.Statistics;
using Skein.Training.Data;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>A model of the partners' own tables or images, which an agreed schema describes.</summary>
internal abstract class SchemaTask(DataSchema schema) : FederatedTask
{
    protected const string SchemaSource = "the coordinator's schema";

    public DataSchema Schema => schema;

    protected override PublishedTask Published => new(null, Model, schema.ToJson());

    /// <summary>Returns the task of a schema.</summary>
    /// <exception cref="UsageException">The schema is invalid, or the model is unknown.</exception>
    public static SchemaTask Of(DataSchema schema, string? model) => PretrainedChoice.PathOf(model) is { } folder
        ? new TextSchemaTask(ParseSchema(schema.ToJson(), "the schema"), folder)
        : Of(schema.ToJson(), model, "the schema");

    /// <inheritdoc cref="Of(DataSchema, string)"/>
    public static SchemaTask Of(string json, string? model, string source = SchemaSource)
    {
        DataSchema schema = ParseSchema(json, source);
        return schema.Image is null ? new TableSchemaTask(schema, model) : new ImageSchemaTask(schema, model);
    }

    /// <summary>Returns the task of a coordinator that fine-tunes a pretrained model. A coordinator never names a device's path.</summary>
    /// <param name="json">The coordinator's schema.</param>
    /// <param name="tokenizer">The checksum of the coordinator's tokenizer.</param>
    /// <param name="model">The device's <c>--model</c>.</param>
    /// <exception cref="UsageException">The device has no copy of that model.</exception>
    public static SchemaTask OfPretrained(string json, string tokenizer, string? model)
    {
        string folder = PretrainedChoice.PathOf(model)
            ?? throw new UsageException("the coordinator fine-tunes a pretrained model: pass your copy of its folder as --model FOLDER");
        var task = new TextSchemaTask(ParseSchema(json, SchemaSource), folder);
        return task.Tokenizer == tokenizer
            ? task
            : throw new UsageException($"the tokenizer of {folder} differs from the coordinator's: use a copy of the same model folder");
    }

    /// <summary>Converts a model's description to the text that devices receive.</summary>
    public static string TextOf(ModelDescription description) => Encoding.UTF8.GetString(description.ToJson());

    /// <summary>Reads and checks labeled data.</summary>
    /// <param name="path">A file, a folder or a pattern.</param>
    /// <param name="options">How to read tables, and whether to skip bad rows or images.</param>
    /// <param name="source">A column that names each row's client in a simulation; null for none.</param>
    /// <exception cref="UsageException">A column is missing, a label is unknown, or a row is bad; names the file.</exception>
    public abstract OwnSamples Read(string path, TableOptions options, string? source = null);

    /// <summary>
    /// Returns the content of <c>model.json</c>, given the statistics of <see cref="FederatedTask.Plan"/> if there is one.
    /// </summary>
    public abstract ModelDescription Describe(PooledStatistics? statistics);

    /// <summary>Builds the model, with parameters that depend only on the seed.</summary>
    public nn.Module<Tensor, Tensor> CreateModel(ModelDescription description, long seed) => CreateAdapted(
        chosen =>
        {
            random.manual_seed(chosen);
            return CreateModel(description);
        },
        seed);

    public override LocalTraining LocalDefaults(string optimizer) =>
        new(Epochs: 2, BatchSize: 32, optimizer switch { LocalTraining.Sgd => SgdRate, "momentum" => SgdRate / 5, _ => AdamRate });

    private static DataSchema ParseSchema(string json, string source) => BadInput.Refuse(() => DataSchema.Parse(json, source));

    protected abstract double SgdRate { get; }

    protected abstract double AdamRate { get; }

    protected abstract nn.Module<Tensor, Tensor> CreateModel(ModelDescription description);

    protected string UnknownLabel(string label) =>
        $"'{label[..Math.Min(label.Length, 60)]}', which is not among the schema's labels "
        + $"({string.Join(", ", schema.Target.Values.Take(20))}): correct it, or have it added to the schema";
}

/// <summary>One party's labeled rows or images, checked against a schema but not yet preprocessed.</summary>
internal abstract class OwnSamples
{
    /// <summary>Each sample's class; all 0 for a regression.</summary>
    public abstract IReadOnlyList<long> Classes { get; }

    /// <summary>Each sample's client in a simulation that splits by a column; otherwise null.</summary>
    public virtual IReadOnlyList<string>? Sources => null;

    public IReadOnlyList<int> All => [.. Enumerable.Range(0, Classes.Count)];

    /// <summary>Returns these samples' values for the column statistics.</summary>
    public virtual LocalColumns ColumnsOf(IReadOnlyList<int> samples) => new(samples.Count);

    /// <summary>Preprocesses these samples as the model's description says.</summary>
    public abstract InMemoryDataset Encode(ModelDescription description, IReadOnlyList<int> samples);
}
