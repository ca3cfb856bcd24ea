using System.Text.Json;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Training.Data;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Tables;

/// <summary>Predicts one column of a table from the others, with a network.</summary>
internal class TabularTask : LearningTask
{
    public override string Name => TableModels.WorkloadName;

    public override string Summary => "it is read as a table, whose --target is predicted from the other columns";

    public override IReadOnlyList<string> Options => [.. TaskOptions.OfTables, .. TaskOptions.OfSplits, "--window"];

    public override string PreprocessingKind => TablePreprocessor.Kind;

    public override ExportedInput ExportedInput => ExportedInput.Table;

    public override bool PredictsFiles => true;

    /// <summary>The forms in which its models take numbers.</summary>
    protected virtual NumberFeatures Numbers => NumberFeatures.Scaled;

    public override bool Claims(TaskOptions options) => true;

    public override Workload Create(TaskOptions options)
    {
        ReadingGroup group = options.SkipBadRows ? ReadingGroup.Alone : options.Group;
        Func<PreparedTable> prepare =
            options.PreparingTable((table, task) => new PreparedTable(table, task with { Group = group, Numbers = Numbers }));
        return TableWorkload.Create(prepare, new()
        {
            Group = group,
            LocalWorkers = options.Workers.Local,
            IsReadOnce = this is ILearnerTask && Numbers == NumberFeatures.Raw,
            IsShared = options.Workers.Total > 1,
            Identify = () => JsonSerializer.Serialize<object?[]>(
            [
                options.Seed, options.Goal, Numbers, .. Options.Select(options.ValueOf), DataVersion.Of(options.Data),
                options.TestData is null ? null : DataVersion.Of(options.TestData), options.Initial?.Identity,
                options.Fold, options.HasFirstRules,
            ]),
        }, options.Initial);
    }

    // A subclass has models of its own, which it must start itself.
    public override IReadOnlyDictionary<string, object?>? OptionsFixedBy(InitialModel initial) =>
        initial.Description.Architecture is { Workload: TableModels.WorkloadName, Model: var model }
            ? initial.SupervisedOptions(model)
            : null;

    public override Func<Tensor, Tensor> InputOf(InitialModel initial)
    {
        TablePreprocessor kept = initial.Table!;
        float[] last = [.. Enumerable.Repeat(float.PositiveInfinity, kept.Width)], unknown = new float[kept.Width];
        foreach (ColumnEncoder column in kept.Columns)
        {
            if (column is CategoryEncoder category) last[kept.OffsetOf(column)] = category.Values.Count;
            if (column is not TokenEncoder tokens) continue;
            last.AsSpan(kept.OffsetOf(column), column.Width).Fill(tokens.Vocabulary.Count + TokenEncoder.FirstId - 1);
            unknown.AsSpan(kept.OffsetOf(column), column.Width).Fill(1);
        }

        return features => where(features > tensor(last), tensor(unknown), features);
    }

    public override FederatedRecipe? Federate(DataSchema schema, string? model, string? pretrained)
    {
        model ??= TableModels.Names[0];
        if (!TableModels.Names.Contains(model)) throw TableModels.Unknown(model);
        return new(model, TableModels.Loss, Read, pooled => TableModels.Describe(pooled!, model))
        {
            PoolsStatistics = true,
            Defaults = new(Epochs: 2, BatchSize: 32, "adam", 3e-3),
            // The gradient of the squared error is unbounded.
            SgdRate = schema.Target.Type == ColumnType.Category ? 0.05 : 0.01,
        };

        PartySamples Read(PartyFile file)
        {
            SchemaRows rows = file.ReadTable(schema);
            return new(rows.Targets, (agreed, samples) => Encode(schema, rows, agreed, samples), rows);
        }
    }

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) => TableModels.Create(description);

    public override TablePredictor CreatePredictor(string folder, ModelDescription description, nn.Module<Tensor, Tensor> module)
    {
        if (description.PreprocessingKind != PreprocessingKind) throw new InvalidDataException($"{folder} holds no table model");
        var preprocessor = TablePreprocessor.FromJson(description.Preprocessing!);
        return new TablePredictor(preprocessor, Predict, module);

        float[] Predict(IReadOnlyList<Column> columns)
        {
            using Tensor features = tensor(preprocessor.Encode(columns), [columns[0].Length, preprocessor.Width]);
            return ModelScoring.Predict(module, features, preprocessor.Target);
        }
    }

    private static InMemoryDataset Encode(DataSchema schema, SchemaRows rows, ModelDescription agreed, int[] samples)
    {
        var preprocessor = TablePreprocessor.FromJson(agreed.Preprocessing!);
        if (!preprocessor.Columns.Select(static one => (one.Name, one.Type))
            .SequenceEqual(schema.Inputs.Select(static one => (one.Name, one.Type))))
        {
            throw new InvalidDataException("the coordinator's preprocessing does not match its schema: restart this device");
        }

        using var scope = NewDisposeScope();
        Tensor features = empty([samples.Length, preprocessor.Width], float32);
        int start = 0;
        foreach (int[] chunk in samples.Chunk(Math.Max(1, (1 << 20) / preprocessor.Width)))
        {
            float[] encoded = preprocessor.Encode(Array.ConvertAll(rows.Inputs, column => column.Take(chunk)));
            using Tensor block = tensor(encoded, [chunk.Length, preprocessor.Width]);
            features.narrow(0, start, chunk.Length).copy_(block);
            start += chunk.Length;
        }

        return new InMemoryDataset(features, preprocessor.Target.IsClassification
            ? tensor(Array.ConvertAll(samples, row => (long)rows.Targets[row]))
            : tensor(Array.ConvertAll(samples, row => preprocessor.Target.Standardize(rows.Targets[row]))));
    }
}
