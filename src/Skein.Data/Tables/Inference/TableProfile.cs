using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>The row count of a table, and the types and statistics of its columns.</summary>
public sealed class TableProfile
{
    private TableProfile(long rows, long skippedRows, ColumnProfile[] columns, Notice[] notices) =>
        (Rows, SkippedRows, Columns, Findings) = (rows, skippedRows, columns, notices);

    /// <summary>The number of rows, without skipped ones.</summary>
    public long Rows { get; }

    /// <summary>The number of rows that <see cref="TableOptions.SkipBadRows"/> skips when all of <see cref="Columns"/> are read.</summary>
    public long SkippedRows { get; }

    /// <summary>The columns in the table's order, without ignored ones.</summary>
    public IReadOnlyList<ColumnProfile> Columns { get; }

    /// <summary>Decisions that the user should be shown, including <see cref="Table.Notices"/>.</summary>
    public IReadOnlyList<string> Notices => Findings.Texts(NoticeLevel.Note);

    internal IReadOnlyList<Notice> Findings { get; }

    /// <summary>Whether the type of each of <see cref="Columns"/> was given instead of inferred.</summary>
    internal bool[] IsOverridden { get; private init; } = [];

    /// <summary>How the table was read, for a model to record. A table that was opened for a model keeps that model's record.</summary>
    internal TableReading Reading { get; private init; } = new();

    /// <summary>
    /// Infers the column types from all rows, with bounded memory. The result does not depend on the file format or on how the rows are
    /// split into files. This reads the table once, or twice if it has bad cells to skip.
    /// </summary>
    /// <param name="table">The table.</param>
    /// <param name="overrides">The types of columns that are not to be inferred.</param>
    /// <param name="ignore">Columns to leave out, which are then not checked either.</param>
    /// <exception cref="InvalidDataException">
    /// A named column is absent, a row is bad, a column of numbers or dates has a few other values, or dates are ambiguous.
    /// </exception>
    public static TableProfile Infer(
        Table table, IReadOnlyDictionary<string, ColumnType>? overrides = null, IEnumerable<string>? ignore = null)
    {
        ArgumentNullException.ThrowIfNull(table);
        return Join(table, [InferShare(table, overrides, ignore)]);
    }

    /// <summary>Infers the types like <see cref="Infer"/>, with each process of a group scanning a share of the columns.</summary>
    /// <remarks>The table must not skip bad rows, which depend on all columns.</remarks>
    internal static TableProfile InferTogether(
        ReadingGroup group, Table table, IReadOnlyDictionary<string, ColumnType> overrides, IEnumerable<string> ignore)
    {
        group.CheckSame(table.Name, $"{table.ColumnNames.Count} columns");
        string[] own = group.ShareOf([.. table.ColumnNames.Except(ignore.Select(table.GetColumn))]);
        Share[] shares =
            [.. group.Run(() => own.Length > 0 ? InferShare(table, overrides, table.ColumnNames.Except(own)) : null).OfType<Share>()];
        return shares.Any(share => share.Rows != shares[0].Rows)
            ? throw new InvalidDataException(
                $"{table.Name} has {string.Join(" or ", shares.Select(static share => share.Rows).Distinct())} rows, depending on the "
                + "rank: give every host the same data")
            : Join(table, shares);
    }

    private static TableProfile Join(Table table, Share[] shares)
    {
        IEnumerable<string> unseen = table.Options.Missing.Where(value => shares.All(share => share.UnseenMissing.Contains(value)));
        return new(
            shares[0].Rows, shares[0].Skipped, [.. shares.SelectMany(static share => share.Columns)],
            [
                .. shares.SelectMany(static share => share.Notices).Distinct(),
                .. unseen.Select(value => new Notice(
                    NoticeCode.OptionEffect, $"no cell of {table.Name} is {CellText.Quote(value)}, which --missing names")),
            ])
        {
            IsOverridden = [.. shares.SelectMany(static share => share.IsOverridden)],
            Reading = table.RecordReading([.. shares.SelectMany(static share => share.Readings)]),
        };
    }

    private static Share InferShare(Table table, IReadOnlyDictionary<string, ColumnType>? overrides, IEnumerable<string>? ignore)
    {
        var types = new ColumnType?[table.ColumnNames.Count];
        foreach ((int at, ColumnType type) in table.KnownTypes.Index()) types[at] = type;
        foreach ((string name, ColumnType type) in overrides ?? new Dictionary<string, ColumnType>()) types[table.IndexOf(name)] = type;
        int[] indices = [.. Enumerable.Range(0, types.Length).Except((ignore ?? []).Select(table.IndexOf))];
        (ColumnStatistics[] statistics, long rows, long skipped) = Scan(table, indices, null);

        var notices = new List<Notice>(table.Findings);
        ColumnType[] chosen = [.. statistics.Select((column, at) => types[indices[at]]
            ?? (column.Name == table.IndexColumn ? TypeRules.ChooseForIndex(column, notices) : TypeRules.Choose(column, notices)))];
        ColumnProfile[] columns = Summarize();
        if (statistics.Index().Any(column => !column.Item.Fits(chosen[column.Index])))
        {
            // The converter reports the first bad cell, or decides which rows to skip.
            (statistics, rows, skipped) = Scan(table, indices, table.ConverterFor([.. columns.Select(static c => c.ToSpec())]));
            columns = Summarize();
        }

        foreach ((ColumnStatistics column, ColumnType type) in statistics.Zip(chosen))
        {
            string name = $"column '{column.Name}'";
            if (column.Notation.FindProblem(type) is { } problem) notices.Add(NoticeCode.AmbiguousValues, $"{name} {problem}");
            if (column.Infinite == 0 || type != ColumnType.Number) continue;
            notices.Add(NoticeCode.OutOfRange, $"{name} has {column.Infinite} infinite value(s), which its statistics leave out");
        }

        if (skipped > 0) notices.Add(NoticeCode.BadRows, $"skipped {skipped} bad row(s) of {table.Name}");
        return new(
            rows, skipped, columns, notices, [.. indices.Select(at => types[at] is not null)],
            [.. statistics.Select((column, at) => column.Notation.ToReading(columns[at], table.Options.DecimalMark))],
            [.. table.UnseenMissing]);

        ColumnProfile[] Summarize() => [.. statistics.Select((column, at) => column.Summarize(chosen[at]))];
    }

    private static (ColumnStatistics[] Columns, long Rows, long Skipped) Scan(Table table, int[] indices, BatchConverter? converter)
    {
        int capacity = Math.Clamp((4 << 20) / table.ColumnNames.Count, 64, 4096);
        ColumnStatistics[] columns =
            [.. indices.Select(at => new ColumnStatistics(table.ColumnNames[at], capacity, table.Options.DayFirst))];
        long rows = 0, skipped = 0;
        foreach (RawBatch batch in table.ReadRaw(indices))
        {
            bool[]? isBad = converter?.FindBadRows(batch);
            int bad = isBad.AsSpan().Count(true);
            for (int column = 0; column < columns.Length; column++) columns[column].Add(batch.Columns[column], batch, isBad);
            rows += batch.Count - bad;
            skipped += batch.Skipped + bad;
        }

        return (columns, rows, skipped);
    }

    private sealed record Share(
        long Rows, long Skipped, ColumnProfile[] Columns, List<Notice> Notices, bool[] IsOverridden, ColumnReading[] Readings,
        string[] UnseenMissing);
}
