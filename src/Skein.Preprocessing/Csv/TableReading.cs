using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.Json.Serialization;
using Skein.Preprocessing.Series;

namespace Skein.Preprocessing.Csv;

/// <summary>
/// How a model's training data was read, stored as <c>preprocessing.reading</c> in <c>model.json</c>. It decides what new data leaves open.
/// Immutable.
/// </summary>
internal sealed partial record TableReading
{
    /// <summary>The name of the field in <c>preprocessing</c>.</summary>
    public const string Field = "reading";

    private readonly NameLookup names = new([]);

    /// <summary>The target column, which new data may lack.</summary>
    public string? Target { get; init; }

    /// <summary>The values of <c>--missing</c>.</summary>
    public IReadOnlyList<string>? Missing { get; init; }

    /// <summary>The value of <c>--encoding</c>, which is suggested for new data that is not UTF-8.</summary>
    public string? Encoding { get; init; }

    /// <summary>The value of <c>--separator</c>.</summary>
    public char? Separator { get; init; }

    /// <summary>The value of <c>--quote</c>.</summary>
    public char? Quote { get; init; }

    /// <summary>The value of <c>--escape</c>.</summary>
    public char? Escape { get; init; }

    /// <summary>Whether detection found the quotes to be ordinary text; null if the model's data rules detect no dialect.</summary>
    public bool? Unquoted { get; init; }

    /// <summary>The value of <c>--sheet</c>.</summary>
    public string? Sheet { get; init; }

    /// <summary>Whether the model's data rules give Delta Lake partition values their declared types.</summary>
    public bool TypedPartitions { get; init; }

    /// <summary>Whether <c>450,-</c> is 450. Otherwise the model has learned it as -450.</summary>
    public bool DashedCents { get; init; }

    /// <summary>The number of fields in a row, if the file had no header.</summary>
    public int? UnnamedFields { get; init; }

    /// <summary>The columns that <c>--window</c> computes from the others, or null.</summary>
    public SeriesWindow? Window { get; init; }

    /// <summary>The inputs of an anomaly detector that name the machine, whose usual level it expects; or null.</summary>
    public IReadOnlyList<string>? Machine { get; init; }

    /// <summary>The input of an anomaly detector that gives the time of week, or null.</summary>
    public string? Clock { get; init; }

    /// <summary>The model's inputs and its target.</summary>
    public IReadOnlyList<ColumnReading> Columns
    {
        get;
        init
        {
            // Generated JSON code sets an init-only property to null if its field is absent.
            field = value ?? [];
            names = new(field.Select(static column => column?.Name ?? throw new JsonException("a column is null")));
        }
    } = [];

    /// <summary>Reads the field of a model's preprocessing; null if the model has none.</summary>
    /// <exception cref="JsonException">The field is damaged.</exception>
    public static TableReading? FromJson(JsonNode? json) => json?.Deserialize(ReadingJson.Default.TableReading);

    /// <summary>Finds and reads the field in a model's preprocessing; null if the model has none.</summary>
    /// <exception cref="InvalidDataException">The field is damaged.</exception>
    public static TableReading? Of(JsonObject? preprocessing)
    {
        try
        {
            return FromJson(preprocessing?[Field]);
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"the field '{Field}' in model.json is damaged: {error.Message}", error);
        }
    }

    /// <summary>Returns a record of only the words such as NA among some columns' categories or classes; null if there are none.</summary>
    public static TableReading? OfWords(IEnumerable<(string Column, IReadOnlyList<string> Values)> columns)
    {
        ColumnReading[] all = [.. columns.Select(static one => new ColumnReading(one.Column) { LearnedWords = FindWords(one.Values) })];
        return Array.Exists(all, static column => column.LearnedWords is not null) ? new() { Columns = all } : null;
    }

    public JsonNode ToJson() => JsonSerializer.SerializeToNode(this, ReadingJson.Default.TableReading)!;

    /// <summary>Returns the record of a column, or null if the model does not read it.</summary>
    public ColumnReading? Find(string name) => names.IndexOf(name) is >= 0 and var index ? Columns[index] : null;

    /// <summary>Returns whether the model takes a cell as negative, although its dash stands for the cents.</summary>
    public bool Negates(ReadOnlySpan<char> cell) => !DashedCents && NumberParser.HasDashedCents(cell);

    /// <summary>Returns whether an input is in <see cref="Machine"/> or is the <see cref="Clock"/>.</summary>
    public bool IsContext(string column) => column == Clock || Machine?.Contains(column) == true;

    /// <summary>Returns the record of only the columns that a model uses, in the model's order.</summary>
    public TableReading Of(IEnumerable<string> inputs, string target)
    {
        SeriesWindow? window = Window?.For([.. inputs]);
        if (window is not null) inputs = inputs.Except(window.AddedColumns()).Union(window.ReadColumns());
        return this with { Target = target, Window = window, Columns = [.. inputs.Append(target).Select(Find).OfType<ColumnReading>()] };
    }

    /// <summary>Returns this record with the <see cref="ColumnReading.LearnedWords"/> among a column's categories or classes.</summary>
    public TableReading Knowing(string column, IEnumerable<string> values)
    {
        if (FindWords(values) is not { } words || Find(column) is not { } known) return this;
        return this with { Columns = [.. Columns.Select(other => other == known ? known with { LearnedWords = words } : other)] };
    }

    /// <summary>Returns whether the first row of a new file is a header, or null if only the file can tell.</summary>
    public bool? IsHeader(string[] row)
    {
        var found = new NameLookup(row);
        bool namesInputs = Columns.Count > 1 && Columns.All(column => column.Name == Target || found.IndexOf(column.Name) >= 0);
        return namesInputs ? true : UnnamedFields is null ? null : false;
    }

    /// <summary>Names the fields of a new file without a header, which has the training columns with or without the target.</summary>
    /// <exception cref="InvalidDataException">The file has another number of fields.</exception>
    public string[]? NameFields(int fields, string file)
    {
        if (UnnamedFields is not { } trained) return null;
        string[] all = [.. Enumerable.Range(0, Math.Clamp(trained, 0, TableHeader.MaxColumns)).Select(TableHeader.NameOf)];
        string[] named = fields == trained ? all : [.. all.Where(name => name != Target)];
        return named.Length == fields ? named : throw new InvalidDataException(
            $"{file} has no header and {fields} columns, but the training data had {trained}: give it the same columns, with or without "
            + $"the target '{Target}', or add a header with names such as column_1");
    }

    private static string[]? FindWords(IEnumerable<string> values)
    {
        IEnumerable<string> bare = values.Select(static value => CellText.Unpad(value));
        string[] words = [.. bare.Where(static word => word != "" && CellText.IsMissing(word))];
        return words is [] ? null : words;
    }

    [JsonSourceGenerationOptions(
        PropertyNamingPolicy = JsonKnownNamingPolicy.SnakeCaseLower, DefaultIgnoreCondition = JsonIgnoreCondition.WhenWritingDefault,
        RespectNullableAnnotations = true, RespectRequiredConstructorParameters = true)]
    [JsonSerializable(typeof(TableReading))]
    private sealed partial class ReadingJson : JsonSerializerContext;
}
