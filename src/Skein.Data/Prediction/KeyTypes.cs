namespace Skein.Data.Prediction;

/// <summary>Finds the types with which keys are written. On a share, its methods are collective.</summary>
internal static class KeyTypes
{
    private const int CatalogChunk = 8192;

    /// <summary>Returns the requests for the <see cref="PredictionOptions.CopyColumns"/>.</summary>
    /// <exception cref="InvalidDataException">A column is absent, or a row is bad.</exception>
    public static ColumnSpec[] ToCopy(Table table, PredictionOptions options)
    {
        IEnumerable<string> names = options.CopyColumns.Select(table.GetColumn).Distinct();
        ColumnSpec[] specs = [.. names.Select(static name => new ColumnSpec(name, ColumnKind.Text) { IsKey = true, IsCopied = true })];
        return AddTypes(table, specs, options);
    }

    /// <summary>Gives text columns their types, if the output has any. Without a schema, that takes a pass over the table.</summary>
    /// <exception cref="InvalidDataException">A column is absent, or a row is bad.</exception>
    public static ColumnSpec[] AddTypes(Table table, ColumnSpec[] specs, PredictionOptions options) =>
        options.WritesTypes ? AddTypes(table, specs, options.CancellationToken) : specs;

    /// <inheritdoc cref="AddTypes(Table, ColumnSpec[], PredictionOptions)"/>
    public static ColumnSpec[] AddTypes(Table table, ColumnSpec[] specs, CancellationToken cancellationToken)
    {
        StoredType?[] types = DeclaredTypes.Gather(table, Array.ConvertAll(specs, spec => table.GetColumn(spec.Name)));
        int[] open = [.. Enumerable.Range(0, specs.Length).Where(at => types[at] is null && !IsString(table, specs[at]))];
        KeySpelling[] spellings = Survey(table, Array.ConvertAll(open, at => specs[at]), cancellationToken);
        // Only in a text file can the spelling of a number be part of its value.
        foreach ((int at, KeySpelling spelling) in open.Zip(spellings)) types[at] = spelling.ChooseType(table.HasTypedValues);
        return [.. specs.Zip(types, WithType)];
    }

    /// <summary>Gives a column its type for the values of a model's catalog, which the table's own type may not hold.</summary>
    public static ColumnSpec AddType(Table table, ColumnSpec spec, IReadOnlyList<string> catalog, PredictionOptions options)
    {
        if (!options.WritesTypes) return spec;

        StoredType? declared = DeclaredTypes.Gather(table, [table.GetColumn(spec.Name)])[0];
        if (declared is null && IsString(table, spec)) return spec;
        if (declared is not null && catalog.Chunk(CatalogChunk).All(some => StoredCells.Holds(declared, some)))
        {
            return WithType(spec, declared);
        }

        KeySpelling spelling = catalog.Aggregate(default(KeySpelling), static (all, value) => all.Add(value));
        return WithType(spec, spelling.ChooseType(areValues: false));
    }

    private static bool IsString(Table table, ColumnSpec spec) => table.IsStoredAsText(table.IndexOf(spec.Name));

    private static ColumnSpec WithType(ColumnSpec spec, StoredType? type) => type == StoredType.String ? spec : spec with { Stored = type };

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
