namespace Skein.Data.Preprocessing.Splitting;

/// <summary>The inputs in which two rows must agree to be duplicates, and whether chance alone would make rows agree in them.</summary>
/// <remarks>
/// Equal rows stay on one side of a split, unless their inputs are only a few categories, or one row occurs over 20 times and makes up over
/// a tenth of the table.
/// </remarks>
internal sealed class ComparedColumns
{
    public const string ByChance =
        "the columns have so few values that new rows will be duplicates too, so duplicates are split like other rows";

    private const int FewValues = 20, FewColumns = 5, FewLevels = 50;

    public ComparedColumns(TableDraft draft)
    {
        Table scored = draft.Test ?? draft.Table;
        IEnumerable<ColumnProfile> shared = draft.Inputs.Where(column => scored.FindColumn(column.Name) is not null);
        bool areReadings = draft.Plan.AreRowsDistinct || draft.Table.Window is { ReadsCounters: true };
        Profiles = draft.Plan.Rules.KeepsDuplicatesTogether && !areReadings ? [.. shared.Where(Varies)] : [];
    }

    /// <summary>The columns; none if the plan ignores duplicates.</summary>
    public ColumnProfile[] Profiles { get; }

    /// <summary>Whether all of them hold categories, whole numbers or few values.</summary>
    public bool AreCoarse => Array.TrueForAll(Profiles, IsCoarse);

    /// <summary>
    /// Returns whether there are fewer possible rows than actual ones. Equal rows are then separate observations: holding out whole
    /// combinations would measure the model on unseen ones, which new data will hardly have.
    /// </summary>
    public bool RepeatByChance(long rows) =>
        AreCoarse && Profiles.Aggregate(1.0, static (product, column) => product * column.Distinct) <= rows;

    /// <summary>
    /// Returns the same from the duplicates that were found. Skewed or related columns, such as a city and its country, have fewer
    /// combinations than their values suggest.
    /// </summary>
    public bool RepeatByChance(Duplicates found)
    {
        if (found.Different == found.Rows || Profiles.Length > FewColumns || !AreCoarse) return false;
        if (found.Rows >= FewValues * found.Different) return true;

        // Unlike copying, chance leaves many combinations unique.
        bool leavesManyUnique = 4 * found.Unique >= found.Different;
        return found.Rows >= 2 * found.Different && leavesManyUnique && Profiles.All(static column => column.Distinct <= FewLevels);
    }

    /// <summary>Returns whether <see cref="ByChance"/> is worth a note. It is not for a single column whose values mostly differ.</summary>
    public bool ExpectsRepeats(long rows) => Profiles is [var only] ? 2 * only.Distinct <= rows : Profiles is not [];

    public static bool Varies(ColumnProfile column) => column.Distinct + Math.Min(1, column.Missing) != 1;

    private static bool IsCoarse(ColumnProfile column) => column.Type switch
    {
        ColumnType.Category or ColumnType.Boolean => true,
        ColumnType.Number => column.IsInteger || column.Distinct <= FewValues,
        _ => false,
    };
}
