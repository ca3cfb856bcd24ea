namespace Skein.Data.Tables.Inference;

/// <summary>Finds the stored type that holds every cell of a column that is read as text.</summary>
internal static class KeySurvey
{
    /// <summary>Gives text columns their types. Collective. Without a schema, that takes a pass over the table.</summary>
    /// <exception cref="InvalidDataException">A column is absent, or a row is bad.</exception>
    public static ColumnSpec[] AddTypes(Table table, ColumnSpec[] specs, CancellationToken cancellationToken)
    {
        StoredType?[] types = DeclaredTypes.Gather(table, Array.ConvertAll(specs, spec => table.GetColumn(spec.Name)));
        int[] open = [.. Enumerable.Range(0, specs.Length).Where(at => types[at] is null && !IsString(table, specs[at]))];
        KeySpelling[] spellings = Survey(table, Array.ConvertAll(open, at => specs[at]), cancellationToken);
        // Only in a text file can the spelling of a number be part of its value.
        foreach ((int at, KeySpelling spelling) in open.Zip(spellings)) types[at] = spelling.ChooseType(table.HasTypedValues);
        return [.. specs.Zip(types, WithType)];
    }

    public static bool IsString(Table table, ColumnSpec spec) => table.IsStoredAsText(table.IndexOf(spec.Name));

    public static ColumnSpec WithType(ColumnSpec spec, StoredType? type) => type == StoredType.String ? spec : spec with { Stored = type };

    private static KeySpelling[] Survey(Table table, ColumnSpec[] columns, CancellationToken cancellationToken)
    {
        if (columns is []) return [];
        KeySpelling[][] ofRanks = table.Group.Run(() => SurveyShare(table, columns, cancellationToken));
        return [.. columns.Select((_, at) => ofRanks.Aggregate(default(KeySpelling), (all, rank) => all.Join(rank[at])))];
    }

    private static KeySpelling[] SurveyShare(Table table, ColumnSpec[] columns, CancellationToken cancellationToken)
    {
        var spellings = new KeySpelling[columns.Length];
        BatchConverter converter = table.ConverterFor(columns);
        foreach (RawBatch raw in table.ReadRaw(converter.Indices))
        {
            cancellationToken.ThrowIfCancellationRequested();
            TableBatch batch = converter.Convert(raw);
            for (int at = 0; at < spellings.Length; at++)
            {
                bool hasDecimalCommas = raw.Columns[at] is { Typed: null, Numbers.Mark: ',' };
                foreach (string? text in batch[at].Texts) spellings[at] = spellings[at].Add(text, hasDecimalCommas);
            }

            if (Array.TrueForAll(spellings, static spelling => spelling.NeedsStrings)) break;
        }

        return spellings;
    }
}
