using Skein.Data.Tables.Inference;

namespace Skein.Data.Preprocessing.Plan;

/// <summary>The purposes of a table's columns. Names need not be spelled as the table spells them. Immutable.</summary>
/// <param name="Target">The column to predict.</param>
internal sealed record ColumnRoles(string Target)
{
    /// <inheritdoc cref="TableTask.IsClassification"/>
    public bool? IsClassification { get; init; }

    /// <inheritdoc cref="TableTask.GroupColumn"/>
    public string? Group { get; init; }

    /// <inheritdoc cref="TableTask.TimeColumn"/>
    public string? Time { get; init; }

    /// <inheritdoc cref="Skein.Data.Prediction.Target.WeightColumn"/>
    public string? Weight { get; init; }

    /// <inheritdoc cref="TableTask.Ignore"/>
    public IReadOnlyList<string> Ignored { get; init; } = [];

    /// <inheritdoc cref="TableTask.ColumnTypes"/>
    public IReadOnlyDictionary<string, ColumnType> Types { get; init; } = new Dictionary<string, ColumnType>();

    /// <summary>Returns the columns in a repeatable option. An entry is a column of the table, or else a list with commas.</summary>
    public static IEnumerable<string> SplitLists(IEnumerable<string> entries, Table table) => entries.SelectMany(entry =>
        table.HasColumn(entry) ? [entry] : entry.Split(',', StringSplitOptions.TrimEntries | StringSplitOptions.RemoveEmptyEntries));

    /// <summary>Returns these roles with further ignored columns.</summary>
    public ColumnRoles Ignore(params IEnumerable<string> columns) => this with { Ignored = [.. Ignored, .. columns] };

    /// <summary>Returns the names of the group and time columns.</summary>
    public string[] ListSplitColumns(Table table) => [.. table.ColumnsIn(Group).Append(Time).OfType<string>()];

    /// <summary>Checks that the target, the group and the time are different columns of a table.</summary>
    /// <exception cref="InvalidDataException">A column is absent.</exception>
    /// <exception cref="ArgumentException">A column has two purposes.</exception>
    public void Check(Table table)
    {
        IEnumerable<string> single = new[] { Target, Time }.OfType<string>().Select(table.GetColumn);
        HashSet<string> seen = [];
        foreach (string name in single.Concat(table.GetColumns(Group)))
        {
            if (!seen.Add(name)) throw new ArgumentException($"'{name}' can be only one of --target, --group-column and --time-column");
        }
    }

    /// <summary>Returns a copy of the <see cref="Types"/>, with the names as a table spells them.</summary>
    /// <exception cref="InvalidDataException">A column is absent.</exception>
    public Dictionary<string, ColumnType> ResolveTypes(Table table)
    {
        Dictionary<string, ColumnType> types = [];
        foreach ((string column, ColumnType type) in Types) types[table.GetColumn(column)] = type;
        return types;
    }

    /// <summary>Infers the types of all columns but the ignored ones.</summary>
    /// <exception cref="InvalidDataException">A column is absent, or a row is bad.</exception>
    /// <exception cref="ArgumentException">The target is ignored.</exception>
    public TableProfile InferTypes(TypeSurvey survey)
    {
        Table table = survey.Table;
        string target = table.GetColumn(Target);
        if (Ignored.Any(column => table.GetColumn(column) == target))
        {
            throw new ArgumentException($"the target '{target}' is among the ignored columns: remove it from --ignore");
        }

        Dictionary<string, ColumnType> types = ResolveTypes(table);
        if (IsClassification is { } hasClasses && table.ColumnNames.Contains(target))
        {
            types[target] = hasClasses ? ColumnType.Category : ColumnType.Number;
        }

        survey.Target = target;
        survey.IsRegression = IsClassification == false;
        return TableProfile.Infer(survey, types, Ignored);
    }

    /// <summary>Infers one column, even an ignored one.</summary>
    /// <exception cref="InvalidDataException">The column is absent, or has a bad cell.</exception>
    public ColumnProfile InferColumn(TypeSurvey survey, string column)
    {
        string name = survey.Table.GetColumn(column);
        bool isGiven = ResolveTypes(survey.Table).TryGetValue(name, out ColumnType type);
        return survey.InferColumn(name, isGiven ? type : null);
    }
}
