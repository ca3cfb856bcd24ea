using Skein.Data;
using Skein.Data.Schemas;
using Skein.Data.Texts;
using Skein.Federated;
using Skein.Federated.Statistics;
using Skein.Training;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Pretrained;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>
/// A pretrained BERT that classifies the schema's text column. Every party loads it from a folder of its own: the coordinator publishes
/// the tokenizer's checksum, and the model's signature covers the frozen weights.
/// </summary>
internal sealed class TextSchemaTask : SchemaTask
{
    private readonly FederatedClassifier classifier;
    private readonly SchemaColumn column;

    /// <exception cref="UsageException">The folder holds no BERT model, or the schema is not one text with classes.</exception>
    public TextSchemaTask(DataSchema schema, string folder)
        : base(schema)
    {
        if (schema.Target.Type != ColumnType.Category || schema.Image is not null)
        {
            throw new UsageException($"--model {folder}: in a federation, a pretrained model only classifies the text of a table");
        }

        (Model, column) = (folder, TextOf(schema));
        classifier = PretrainedChoice.Opening(
            () => Usage.Of(() => new FederatedClassifier(PretrainedModel.Open(folder), column.Name, schema.ToTarget())));
    }

    public override string Name => FineTuningWorkload.Name;

    public override string Model { get; }

    public override Func<Tensor, Tensor, Tensor> Loss => classifier.Whole.Loss;

    public override string DefaultOptimizer => "adamw";

    /// <summary>The SHA-256 of the folder's tokenizer.</summary>
    public string Tokenizer => TextPreprocessing.Of(classifier.Description).TokenizerSha256;

    protected override PublishedTask Published =>
        base.Published with { Model = classifier.Description.Architecture.Model, Tokenizer = Tokenizer };

    protected override double SgdRate => 0.05;

    protected override double AdamRate => (Lora is null ? classifier.Whole : classifier.WithLora).Defaults.LearningRate;

    public override LocalTraining LocalDefaults(string optimizer) => base.LocalDefaults(optimizer) with { Epochs = 1, BatchSize = 16 };

    public override LoraOptions Configure(LoraOptions lora) => classifier.WithLora.ConfigureLora!(lora);

    public override OwnSamples Read(string path, TableOptions options, string? source = null) => BadInput.Refuse(
        () => new Texts(new TableSamples(Schema with { Columns = [column] }, Table.Open(path, options), source, UnknownLabel), classifier));

    public override ModelDescription Describe(PooledStatistics? statistics) => classifier.Description;

    protected override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) =>
        PretrainedChoice.Opening(classifier.CreateModel);

    // Short or repetitive texts are inferred as categories or identifiers, so a table's only column counts whatever its type.
    private static SchemaColumn TextOf(DataSchema schema)
    {
        SchemaColumn[] texts = [.. schema.Columns.Where(one => one.Type == ColumnType.Text || schema.Columns.Count == 1)];
        return texts is [var only]
            ? only with { Type = ColumnType.Text }
            : throw new UsageException(
                $"a pretrained model reads one text column, and the schema has {texts.Length}: give exactly one column the type text");
    }

    private sealed class Texts(TableSamples table, FederatedClassifier classifier) : OwnSamples
    {
        public override IReadOnlyList<long> Classes => table.Classes;

        public override IReadOnlyList<string>? Sources => table.Sources;

        public override InMemoryDataset Encode(ModelDescription description, IReadOnlyList<int> samples) => BadInput.Refuse(
            () => classifier.Encode([.. samples.Select(row => new LabeledText(table.TextsOf(0)[row] ?? "", Classes[row]))]));
    }
}
