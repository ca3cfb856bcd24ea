using System.Globalization;
using System.Text.Json;
using Skein.Data.Anomalies;
using Skein.Data.Images;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Tables.Inference;
using Skein.Preprocessing.Images;
using Skein.Preprocessing.Schemas;

namespace Skein.Data.Schemas;

/// <summary>
/// Parses and validates a schema that a person may have edited. An unknown field is an error, since it is usually a typo.
/// </summary>
/// <remarks>A schema file may have at most 8 MiB.</remarks>
/// <param name="source">The file's name, for error messages.</param>
internal sealed class SchemaReader(string source)
{
    public const string Anomaly = "anomaly";

    private const int MaxColumns = 10_000, LongestVector = 1 << 16;

    public DataSchema Read(string json) => SchemaFields.Read(json, source, Read);

    private DataSchema Read(SchemaFields root)
    {
        string? task = root.Text("task");
        if (task is not (null or "classification" or "regression" or BoxSchema.Task or MaskSchema.Task or Anomaly))
        {
            throw Invalid($"the task is '{task}': use classification, regression, {BoxSchema.Task}, {MaskSchema.Task} or {Anomaly}");
        }

        DataSchema schema = task == Anomaly
            ? new() { Target = new(Table.NoTarget, ColumnType.Number) }
            : ReadTarget(new SchemaFields(source, root.Take("target") ?? throw Invalid("it has no 'target'"), "the target"), task);
        schema = schema with
        {
            Image = root.Take("image") is { } image ? ReadImage(new SchemaFields(source, image, "'image'")) : null,
            Columns = [.. (root.List("columns") ?? []).Select(ReadColumn)],
            MinimumCount = root.Integer("min_count", 1, int.MaxValue) ?? SchemaInference.MinimumCount,
            HasBoxes = task == BoxSchema.Task,
        };
        if (task == MaskSchema.Task) schema = schema with { Masks = MaskSchema.Read(root, schema, source) };
        root.End();
        Check(schema);
        return schema;
    }

    private DataSchema ReadTarget(SchemaFields target, string? task)
    {
        (string[]? labels, string? positive) = (target.Texts("labels"), target.Text("positive"));
        bool isClassification = task is null ? labels is not null : task is "classification" or BoxSchema.Task or MaskSchema.Task;
        if (!isClassification && labels is not null) throw Invalid("a regression has no 'labels'");
        bool needsTwo = task != BoxSchema.Task;
        if (isClassification && (labels ?? []).Length < (needsTwo ? 2 : 1))
        {
            throw Invalid($"the target needs 'labels': list all classes{(needsTwo ? ", two or more" : "")}");
        }

        if (positive is not null && labels?.Contains(positive) != true)
        {
            throw Invalid($"the positive label '{positive}' is not in 'labels'");
        }

        string name = target.Text("name") ?? throw Invalid("the target has no 'name'");
        var column = new SchemaColumn(name, ColumnType.Category) { Values = labels ?? [] };
        if (!isClassification) column = WithRange(column with { Type = ColumnType.Number }, target);
        target.End();
        return new() { Target = column, PositiveLabel = positive };
    }

    private void Check(DataSchema schema)
    {
        if (schema.HasBoxes && BoxSchema.FindDefect(schema) is { } defect) throw Invalid(defect);
        if (schema.Image is not null ? schema.Columns.Count > 0 || schema.Target.Type != ColumnType.Category : !schema.Inputs.Any())
        {
            throw Invalid("it needs either 'columns' to learn from, or an 'image' with a target that has labels");
        }

        if (!schema.HasTarget && schema.Columns.FirstOrDefault(static one => UnscoredColumnStage.Includes(one.Type)) is { } unscored)
        {
            throw Invalid($"the task {Anomaly} scores no {unscored.Type.ToName()} column: remove '{unscored.Name}'");
        }

        if (schema is { Masks: not null, Image.TurnsScans: true })
        {
            throw Invalid($"'{SliceGrid.TurnField}' applies only to classification and detection");
        }

        if (schema.Columns.Count > MaxColumns) throw Invalid($"it has {schema.Columns.Count} columns, and the limit is {MaxColumns}");
        IEnumerable<string> names = schema.Columns.Append(schema.Target).Select(static column => column.Name);
        if (names.CountBy(static name => name).FirstOrDefault(static one => one.Value > 1).Key is { } twice)
        {
            throw Invalid($"the column '{twice}' appears twice; the target must not be among the columns");
        }
    }

    private ImageShape ReadImage(SchemaFields image)
    {
        int Side(string name) => image.Integer(name, 1, ImagePreprocessing.MaxSide) ?? throw Invalid($"'image' has no '{name}'");
        var shape = new ImageShape(Side("height"), Side("width"), image.Integer("channels", 1, 3) ?? 3);
        if (image.Text(PixelRange.Field) is { } text)
        {
            PixelRange range = PixelRange.TryParse(text) ?? throw Invalid(PixelRange.DescribeInvalid($"'{PixelRange.Field}'", text));
            shape = shape with { Range = range };
        }

        shape = shape with { TurnsScans = image.Flag(SliceGrid.TurnField) ?? false };
        image.End();
        return shape.Channels != 2 ? shape : throw Invalid("'channels' is 2: use 1 for gray or 3 for color");
    }

    private SchemaColumn ReadColumn(JsonElement json, int index)
    {
        var fields = new SchemaFields(source, json, $"column {index + 1}");
        string name = fields.Text("name") ?? throw Invalid($"column {index + 1} has no 'name'");
        fields.Owner = $"column '{name}'";
        string? typeName = fields.Text("type")?.Trim();
        ColumnType[] types = Enum.GetValues<ColumnType>();
        int found = Array.FindIndex(types, type => type.ToName().Equals(typeName, StringComparison.OrdinalIgnoreCase));
        if (found < 0)
        {
            throw Invalid($"column '{name}' has the type '{typeName}': use one of {string.Join(", ", types.Select(ColumnTypes.ToName))}");
        }

        // Fields of another type are accepted, so that changing a type is a one-word edit.
        var column = new SchemaColumn(name, types[found])
        {
            Values = fields.Texts("values") ?? [],
            HasTime = fields.Flag("has_time") ?? false,
            DayFirst = fields.Flag("day_first"),
            MayBeEmpty = fields.Flag(SchemaFields.MayBeEmpty),
        };
        int? length = fields.Integer("length", 1, column.Type == ColumnType.Vector ? LongestVector : TokenEncoder.LongestInput);
        column = column.Type switch
        {
            ColumnType.Number or ColumnType.DateTime => WithRange(column, fields),
            ColumnType.Vector =>
                WithRange(column, fields) with { Length = length ?? throw Invalid($"the vector '{name}' has no 'length'") },
            ColumnType.Text or ColumnType.Sequence => column with { Length = length ?? SchemaFields.DefaultTokens },
            _ => column,
        };
        _ = (fields.Take("min"), fields.Take("max"));
        fields.End();
        return column;
    }

    private SchemaColumn WithRange(SchemaColumn column, SchemaFields fields)
    {
        (double? minimum, double? maximum) = (Bound("min"), Bound("max"));
        return (minimum is null && maximum is null) || minimum < maximum
            ? column with { Minimum = minimum, Maximum = maximum }
            : throw Invalid($"{fields.Owner} needs a 'min' and a larger 'max', or neither");

        double? Bound(string name)
        {
            if (fields.Text(name) is not { } text) return null;
            if (column.Type == ColumnType.DateTime)
            {
                (double dayFirst, double monthFirst) = DateText.Parse(text);
                return dayFirst == monthFirst
                    ? dayFirst
                    : throw Invalid($"'{name}' of {fields.Owner} is '{text}': write a date like 2024-01-31");
            }

            return double.TryParse(text, NumberStyles.Float, CultureInfo.InvariantCulture, out double value)
                && Math.Abs(value) <= float.MaxValue
                ? value
                : throw Invalid($"'{name}' of {fields.Owner} is '{text}': write a number like 1234.5, within the range of float32");
        }
    }

    private InvalidDataException Invalid(string problem) => SchemaFields.Invalid(source, problem);
}
