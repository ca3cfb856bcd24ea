using System.Text.Json;
using Skein.Data.Images;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Images;

namespace Skein.Preprocessing.Schemas;

/// <summary>
/// The parts of a schema that bound what a federation reads at a site. Devices have them without <c>Skein.Data</c>, whose reader also
/// checks that a model can be built. Immutable.
/// </summary>
/// <param name="Target">The target, whose values are its labels; null for anomaly detection.</param>
/// <param name="Inputs">The columns that the model reads.</param>
/// <param name="Image">The size of the images; null for a table.</param>
/// <param name="MinimumCount">The value of <c>min_count</c>.</param>
internal sealed record SchemaTerms(
    ColumnTerms? Target, IReadOnlyList<ColumnTerms> Inputs, (int? Height, int? Width, int Channels)? Image, int MinimumCount)
{
    public const string BoxTask = "detection";

    private bool HasBoxes { get; init; }

    /// <summary>The values that are read from masks; null unless the task is segmentation.</summary>
    private string? MaskValues { get; init; }

    private IEnumerable<ColumnTerms> Columns => Target is null ? Inputs : Inputs.Append(Target);

    /// <exception cref="InvalidDataException">The text is no schema, or has an unknown field.</exception>
    public static SchemaTerms Parse(string json, string source) => SchemaFields.Read(json, source, root =>
    {
        ColumnTerms? target = root.Take("target") is { } named ? ReadTarget(new(source, named, "the target")) : null;
        ColumnTerms[] columns = [.. (root.List("columns") ?? []).Select((column, index) => ReadColumn(source, column, index))];
        var terms = new SchemaTerms(
            target, Array.FindAll(columns, static column => column.Type != "identifier"),
            root.Take("image") is { } image ? ReadImage(new(source, image, "'image'")) : null,
            root.Integer("min_count", 1, int.MaxValue) ?? SchemaFields.DefaultMinimumCount);
        if (root.Take("masks") is { } masks) terms = terms with { MaskValues = ReadMasks(new(source, masks, "'masks'")) };
        terms = terms with { HasBoxes = root.Text("task") == BoxTask };
        root.End();
        return terms;
    });

    /// <summary>Returns the first way in which a job with these terms asks for more than a site has accepted; null for none.</summary>
    public string? FindExcess(SchemaTerms accepted)
    {
        bool hasSameTarget = Target?.Name == accepted.Target?.Name && Target?.Type == accepted.Target?.Type;
        if (!hasSameTarget) return $"it has {DescribeTarget()}, not {accepted.DescribeTarget()}";
        if (Image != accepted.Image) return "it has another 'image' field";
        if (HasBoxes != accepted.HasBoxes) return "it has another 'task'";
        if (MaskValues != accepted.MaskValues) return "it has another 'masks' field";
        if (MinimumCount < accepted.MinimumCount) return $"its min_count is {MinimumCount}, below {accepted.MinimumCount}";

        // Names match exactly, because a table may have two columns that differ only in their letter case.
        ILookup<string, ColumnTerms> allowed = accepted.Columns.ToLookup(static column => column.Name);
        return Columns.Select(column => FindExcess(column, allowed[column.Name].FirstOrDefault()))
            .FirstOrDefault(static excess => excess is not null);
    }

    /// <summary>Returns whether a name is that of the target, of an input, or of a vector's element such as <c>place[1]</c>.</summary>
    public bool Includes(string name) => Columns.Any(column => column.Name == name
        || (column.Type == "vector" && name.StartsWith($"{column.Name}[", StringComparison.Ordinal)
            && Enumerable.Range(0, column.Length).Any(element => name == $"{column.Name}[{element}]")));

    /// <summary>Returns the listed categories and labels, such as NA, that a CSV file would otherwise read as missing; or null.</summary>
    public TableReading? FindWords() =>
        TableReading.OfWords(Columns.Where(static one => one.Type == "category").Select(static one => (one.Name, one.Values)));

    private static string? FindExcess(ColumnTerms asked, ColumnTerms? accepted)
    {
        if (accepted is null) return $"it reads the column '{asked.Name}'";
        if (asked.Type != accepted.Type) return $"it reads '{asked.Name}' as {asked.Type}, not {accepted.Type}";
        if (asked.Length > accepted.Length) return $"its length of '{asked.Name}' is {asked.Length}, above {accepted.Length}";
        if (asked.HasTime && !accepted.HasTime) return $"it reads the time of day of '{asked.Name}'";

        // A listed value is learned however rare it is, so it would evade min_count.
        string? added = asked.Values.Except(accepted.Values).FirstOrDefault();
        return added is null ? null : $"it lists the further value '{added}' of '{asked.Name}'";
    }

    private static ColumnTerms ReadTarget(SchemaFields fields)
    {
        string[]? labels = fields.Texts("labels");
        var target = new ColumnTerms(fields.Text("name") ?? "", labels is null ? "number" : "category", labels ?? []);
        fields.End("positive", "min", "max");
        return target;
    }

    private static ColumnTerms ReadColumn(string source, JsonElement json, int index)
    {
        var fields = new SchemaFields(source, json, $"column {index + 1}");
        string type = fields.Text("type")?.Trim().ToLowerInvariant() ?? "";
        int? length = fields.Integer("length", 1, int.MaxValue);
        var column = new ColumnTerms(fields.Text("name") ?? "", type, fields.Texts("values") ?? [])
        {
            Length = type is "vector" or "text" or "sequence" ? length ?? SchemaFields.DefaultTokens : 0,
            HasTime = fields.Flag("has_time") ?? false,
        };
        fields.End("min", "max", "day_first", SchemaFields.MayBeEmpty);
        return column;
    }

    private static (int?, int?, int) ReadImage(SchemaFields fields)
    {
        int? height = fields.Integer("height", 1, int.MaxValue);
        int? width = fields.Integer("width", 1, int.MaxValue);
        int channels = fields.Integer("channels", 1, 3) ?? 3;
        // These change how the images look, but not what a site discloses.
        fields.End(PixelRange.Field, SliceGrid.TurnField);
        return (height, width, channels);
    }

    private static string ReadMasks(SchemaFields fields)
    {
        string modalities = string.Join(',', fields.Texts(SliceStack.ModalitiesField) ?? []);
        string values = $"{string.Join(',', fields.Texts("values") ?? [])};{fields.Text("threshold")};{fields.Text("ignored")}";
        fields.End(SliceStack.Field, SliceGrid.PlaneField, SliceGrid.ScaleField, SliceGrid.SpacingField, "patch");
        return $"{values};{modalities}";
    }

    private string DescribeTarget() => Target is null ? "no target" : $"the {Target.Type} target '{Target.Name}'";
}

/// <summary>A column of <see cref="SchemaTerms"/>.</summary>
/// <param name="Name">Its name.</param>
/// <param name="Type">The name of its type, in lower case.</param>
/// <param name="Values">Its listed values.</param>
internal sealed record ColumnTerms(string Name, string Type, IReadOnlyList<string> Values)
{
    /// <summary>The elements of a vector, or the tokens that are read of a text or sequence; otherwise 0.</summary>
    public int Length { get; init; }

    public bool HasTime { get; init; }
}
