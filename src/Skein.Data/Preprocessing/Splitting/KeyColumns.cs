namespace Skein.Data.Preprocessing.Splitting;

/// <summary>The columns that a <see cref="RowScan"/> reads.</summary>
/// <param name="Specs">All of them.</param>
/// <param name="Features">The number of leading ones in which duplicates agree; 0 if duplicates do not matter.</param>
/// <param name="Group">The indices of the group columns, if any.</param>
/// <param name="Time">The index of the time column, or -1.</param>
internal sealed record KeyColumns(ColumnSpec[] Specs, int Features, int[] Group, int Time)
{
    /// <summary>Chooses the columns.</summary>
    /// <param name="draft">Has the inputs and the roles.</param>
    /// <param name="table">The training data, or the test data, which may lack the group and the time column.</param>
    /// <param name="fewestRows">A lower bound of the rows that will be split.</param>
    /// <param name="series">The columns to read in place of the group columns, or null.</param>
    public static KeyColumns Choose(TableDraft draft, Table table, long fewestRows, string? series = null)
    {
        var compared = new ComparedColumns(draft);
        ColumnProfile[] features = compared.RepeatByChance(fewestRows) && !TestOverlap.IsMeasured(draft) ? [] : compared.Profiles;
        string[] group = draft.Table.GetColumns(series ?? draft.Roles.Group ?? draft.Plan.Leak?.Group);
        ColumnSpec? time = FindTime(draft)?.ToSpec();

        List<ColumnSpec> wanted = [.. features.Select(static column => column.ToSpec())];
        // These decide which rows are bad.
        if (table.Options.SkipBadRows) wanted.AddRange(draft.Columns.SkipLast(1));
        wanted.AddRange(group.Select(static name => new ColumnSpec(name, ColumnKind.Text)));
        if (time is not null) wanted.Add(time);

        ColumnSpec[] specs = [.. wanted.Where(spec => table.FindColumn(spec.Name) is not null).DistinctBy(static spec => spec.Name)];
        int[] groupAt = Array.ConvertAll(group, Locate);
        return new(specs, features.Length, groupAt.Contains(-1) ? [] : groupAt, Locate(time?.Name));

        int Locate(string? name) => Array.FindIndex(specs, spec => spec.Name == name);
    }

    private static ColumnProfile? FindTime(TableDraft draft)
    {
        if ((draft.Roles.Time ?? draft.Plan.Leak?.Time) is not { } time) return null;
        string name = draft.Table.GetColumn(time);
        ColumnProfile? input = draft.Inputs.FirstOrDefault(column => draft.Table.FindColumn(column.Name) == name);
        return input ?? draft.Roles.InferColumn(draft.Types, name);
    }
}
