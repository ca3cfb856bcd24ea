using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Federated.Statistics;
using Skein.Training.Data;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>The cells of a table's schema columns, in memory.</summary>
internal sealed class TableSamples : OwnSamples
{
    private readonly DataSchema schema;
    private readonly Cells[] inputs;
    private readonly List<double> targets = [];
    private readonly List<string>? sources;

    /// <param name="schema">The columns to read.</param>
    /// <param name="table">Has them in any order, and perhaps others.</param>
    /// <param name="source">A column that names each row's client; null for none.</param>
    /// <param name="unknownLabel">Describes a label that the schema lacks.</param>
    /// <exception cref="InvalidDataException">A column is missing, a label is unknown, or a row is bad.</exception>
    public TableSamples(DataSchema schema, Table table, string? source, Func<string, string> unknownLabel)
    {
        (this.schema, inputs, sources) =
            (schema, [.. schema.Inputs.Select(static column => new Cells(column))], source is null ? null : []);
        var reader = new TargetReader(schema.ToTarget());
        List<ColumnSpec> specs = [.. schema.Inputs.Select(static column => new ColumnSpec(column.Name, column.Type.ToKind())), reader.Spec];
        if (source is not null) specs.Add(new ColumnSpec(source, ColumnKind.Text));
        long skipped = 0;
        foreach (TableBatch batch in table.Read(specs))
        {
            Column labels = batch[inputs.Length];
            double[] values = reader.Read(labels);
            skipped += batch.SkippedRows;
            for (int row = 0; row < values.Length; row++)
            {
                if (double.IsNaN(values[row]) && table.Options.SkipBadRows)
                {
                    skipped++;
                    continue;
                }

                string? problem = double.IsNaN(values[row]) ? "missing or out of range; correct it, or pass --skip-bad-rows"
                    : labels.Kind == ColumnKind.Text && values[row] < 0 ? unknownLabel(labels.Texts[row]!)
                    : null;
                if (problem is not null) throw new InvalidDataException($"{batch.Locate(row)}: the target '{labels.Name}' is {problem}");
                for (int column = 0; column < inputs.Length; column++) inputs[column].Add(batch, column, row);
                targets.Add(values[row]);
                sources?.Add(batch.Columns[^1].Texts[row] ?? throw new InvalidDataException($"{batch.Locate(row)}: '{source}' is missing"));
            }
        }

        if (targets.Count == 0) throw new InvalidDataException($"{table.Name} has no row with a value in '{schema.Target.Name}'");
        foreach (string notice in table.Notices) Messages.Report(notice);
        if (skipped > 0) Messages.Report($"skipped {skipped} bad row(s) of {table.Name}");
        Classes = IsClassification ? targets.ConvertAll(static value => (long)value) : new long[targets.Count];
    }

    public override IReadOnlyList<long> Classes { get; }

    public override IReadOnlyList<string>? Sources => sources;

    private bool IsClassification => schema.Target.Type == ColumnType.Category;

    /// <summary>Returns the cells of a text column, by its place among the inputs.</summary>
    public IReadOnlyList<string?> TextsOf(int column) => inputs[column].Texts;

    public override LocalColumns ColumnsOf(IReadOnlyList<int> samples)
    {
        var columns = new LocalColumns(samples.Count);
        if (!IsClassification) columns.AddNumbers(schema.Target.Name, samples.Select(row => targets[row]));
        foreach (Cells cells in inputs)
        {
            SchemaColumn column = cells.Column;
            foreach ((int element, string name) in TableSchemaTask.NumbersOf(column).Index())
            {
                columns.AddNumbers(name, samples.Select(
                    row => column.Type == ColumnType.Vector ? cells.Vectors[row]?[element] ?? double.NaN : cells.Numbers[row]));
            }

            if (column.Type == ColumnType.Category) columns.AddCategories(column.Name, samples.Select(row => cells.Texts[row]));
            if (column.Type is not (ColumnType.Text or ColumnType.Sequence)) continue;
            columns.AddTokens(column.Name, samples.Select(row => column.TokensOf(cells.Texts[row])), column.Length);
        }

        return columns;
    }

    public override InMemoryDataset Encode(ModelDescription description, IReadOnlyList<int> samples)
    {
        var preprocessor = TablePreprocessor.FromJson(description.Preprocessing!);
        if (!preprocessor.Columns.Select(static one => (one.Name, one.Type))
            .SequenceEqual(schema.Inputs.Select(static one => (one.Name, one.Type))))
        {
            throw new InvalidDataException("the coordinator's preprocessing does not match its schema: restart this device");
        }

        using var scope = NewDisposeScope();
        Tensor features = empty([samples.Count, preprocessor.Width], float32);
        int start = 0;
        foreach (int[] rows in samples.Chunk(Math.Max(1, (1 << 20) / preprocessor.Width)))
        {
            using Tensor block =
                tensor(preprocessor.Encode([.. inputs.Select(cells => cells.Take(rows))]), [rows.Length, preprocessor.Width]);
            features.narrow(0, start, rows.Length).copy_(block);
            start += rows.Length;
        }

        return new InMemoryDataset(features, IsClassification
            ? tensor(samples.Select(row => Classes[row]).ToArray())
            : tensor(samples.Select(row => preprocessor.Target.Standardize(targets[row])).ToArray()));
    }

    /// <summary>One column's cells, in the list that suits its type.</summary>
    private sealed class Cells(SchemaColumn column)
    {
        private readonly ColumnKind kind = column.Type.ToKind();

        public SchemaColumn Column => column;

        public List<double> Numbers { get; } = [];

        public List<string?> Texts { get; } = [];

        public List<double[]?> Vectors { get; } = [];

        public void Add(TableBatch batch, int index, int row)
        {
            if (kind == ColumnKind.Text) Texts.Add(batch[index].Texts[row]);
            else if (kind != ColumnKind.Vector) Numbers.Add(batch[index].Numbers[row]);
            else if (batch[index].Vectors[row] is not { Length: > 0 } vector) Vectors.Add(null);
            else if (vector.Length == column.Length) Vectors.Add(vector);
            else throw new InvalidDataException($"{batch.Locate(row)}: '{column.Name}' has {vector.Length} numbers, not {column.Length}");
        }

        public Column Take(int[] rows) => kind switch
        {
            ColumnKind.Text => Data.Column.FromTexts(column.Name, Array.ConvertAll(rows, row => Texts[row])),
            ColumnKind.Vector => Data.Column.FromVectors(column.Name, Array.ConvertAll(rows, row => Vectors[row])),
            _ => Data.Column.FromNumbers(column.Name, Array.ConvertAll(rows, row => Numbers[row])),
        };
    }
}
