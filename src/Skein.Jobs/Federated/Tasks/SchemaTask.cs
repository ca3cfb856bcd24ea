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
    public static SchemaTask Of(DataSchema schema, string? model) => Of(schema.ToJson(), model, "the schema");

    /// <inheritdoc cref="Of(DataSchema, string)"/>
    public static SchemaTask Of(string json, string? model, string source = SchemaSource)
    {
        DataSchema schema = BadInput.Refuse(() => DataSchema.Parse(json, source));
        return schema.Image is null ? new TableSchemaTask(schema, model) : new ImageSchemaTask(schema, model);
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
