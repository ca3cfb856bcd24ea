using Skein.Data.Tables.Inference;
using Skein.Data.Tables.Writing;

namespace Skein.Data.Prediction;

/// <summary>Finds the types with which keys are written. On a share, its methods are collective.</summary>
/// <remarks>
/// Long numbers become <c>DECIMAL(38,s)</c>. Times of day, durations, other dates than ISO 8601 and numbers with a decimal comma keep their
/// text. Recommended items take the history's type if it fits the whole catalog, and otherwise the catalog's. Copied times keep their
/// nanoseconds, or microseconds from Spark's INT96. CSV and JSON Lines spell stored times as <c>14:35:07</c>, and durations in seconds.
/// </remarks>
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
        options.WritesTypes ? KeySurvey.AddTypes(table, specs, options.CancellationToken) : specs;

    /// <summary>Gives a column its type for the values of a model's catalog, which the table's own type may not hold.</summary>
    public static ColumnSpec AddType(Table table, ColumnSpec spec, IReadOnlyList<string> catalog, PredictionOptions options)
    {
        if (!options.WritesTypes) return spec;

        StoredType? declared = DeclaredTypes.Gather(table, [table.GetColumn(spec.Name)])[0];
        if (declared is null && KeySurvey.IsString(table, spec)) return spec;
        if (declared is not null && catalog.Chunk(CatalogChunk).All(some => StoredCells.Holds(declared, some)))
        {
            return KeySurvey.WithType(spec, declared);
        }

        KeySpelling spelling = catalog.Aggregate(default(KeySpelling), static (all, value) => all.Add(value));
        return KeySurvey.WithType(spec, spelling.ChooseType(areValues: false));
    }
}
