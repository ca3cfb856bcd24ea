using Apache.Arrow;
using Apache.Arrow.Ipc;
using Apache.Arrow.Types;
using Skein.Data.Csv;
using Skein.Data.Prediction;

namespace Skein.Data.Records;

/// <summary>A kept column and its type, which is an Arrow IPC schema in Base64.</summary>
internal sealed record KeptType(string Column, string Type);

/// <summary>The input's columns that a map copies to its output, each with one type for all files.</summary>
internal static class KeptColumns
{
    /// <summary>Returns the columns to read and write. Collective. Columns without a schema take a pass over the table.</summary>
    /// <param name="table">This rank's share.</param>
    /// <param name="replaced">The columns that the function returns.</param>
    /// <param name="earlier">The result of <see cref="ListTypes"/> for the finished parts; null if there are none.</param>
    /// <param name="cancellationToken">Stops the pass.</param>
    /// <exception cref="InvalidDataException">Two files declare different types for a column, or a row is bad.</exception>
    public static ColumnSpec[] Choose(Table table, ColumnSpec[] replaced, KeptType[]? earlier, CancellationToken cancellationToken)
    {
        string[] names = [.. table.ColumnNames.Except(replaced.Select(column => table.FindColumn(column.Name)).OfType<string>())];
        Declaration[] local =
            [.. table.Readers.SelectMany(file => ListDeclared(file, names)).DistinctBy(static one => one with { File = "" })];
        Declaration[][] ofRanks = table.Group.AllGather(local);
        ILookup<string, Declaration> declared = ofRanks.SelectMany(static some => some).ToLookup(static one => one.Column);

        ColumnSpec[] texts = [.. names.Where(name => !declared.Contains(name))
            .Select(static name => new ColumnSpec(name, ColumnKind.Text) { IsKey = true, IsCopied = true })];
        Dictionary<string, ColumnSpec> surveyed =
            KeyTypes.AddTypes(table, texts, cancellationToken).ToDictionary(static column => column.Name, KeepStrings);
        return [.. names.Select(name => surveyed.GetValueOrDefault(name) ?? Describe(name, Agree(declared[name])))];

        ColumnSpec KeepStrings(ColumnSpec column)
        {
            bool hasOffsets = column.Stored?.Zone is not null && !table.HasTypedValues;
            // Correcting the only bad cell of a column must not change its type.
            bool wasString = earlier?.Contains(new(column.Name, Serialize(StringType.Default))) == true;
            return hasOffsets || wasString ? column with { Stored = null } : column;
        }

        ColumnSpec Describe(string name, IArrowType type) => new(name, ArrowColumns.KindOf(type) ?? ColumnKind.Text)
        {
            Encoding = ArrowEncoding.OfCopies(type),
            IsCopied = true,
            IsProgramString = table.IsProgramString(name),
        };
    }

    public static KeptType[] ListTypes(ColumnSpec[] columns) =>
        [.. columns.Select(static column => new KeptType(column.Name, Serialize(ParquetOutput.TypeOf(column))))];

    /// <summary>Describes the first difference between two results of <see cref="ListTypes"/>; null if there is none.</summary>
    public static string? FindChange(KeptType[] earlier, KeptType[] now)
    {
        if (earlier.SequenceEqual(now)) return null;
        KeptType? changed = now.Except(earlier).Concat(earlier.Except(now)).FirstOrDefault();
        return changed is null ? "the kept columns have another order" : $"the kept column '{changed.Column}' is new, gone or retyped";
    }

    private static IEnumerable<Declaration> ListDeclared(FileReader file, string[] columns)
    {
        var names = new NameLookup(file.Names);
        foreach (string column in columns)
        {
            int at = names.IndexOf(column);
            if (at < 0 || file.SourceTypes?[at] is not { } source || ArrowCopy.FindType(source) is not { } type) continue;
            yield return new(column, file.Name, Serialize(type), HasValues: file.Kinds![at] is not null);
        }
    }

    // Writers choose an arbitrary type for a column without values.
    private static IArrowType Agree(IEnumerable<Declaration> files)
    {
        Declaration[] ordered = [.. files.OrderByDescending(static file => file.HasValues)];
        Declaration first = ordered[0];
        IArrowType type = Deserialize(first.Type);
        if (ordered.FirstOrDefault(file => file.HasValues && file.Type != first.Type) is not { } other) return type;
        throw new InvalidDataException(
            $"column '{first.Column}' cannot be kept, since its type in {first.File} ({type.Name}) differs from that in {other.File} "
            + $"({Deserialize(other.Type).Name}): return a member of that name, which replaces it");
    }

    // Arrow's types can neither be compared nor sent to other ranks.
    private static string Serialize(IArrowType type)
    {
        using var bytes = new MemoryStream();
        using var writer = new ArrowStreamWriter(bytes, new([new Field("value", type, nullable: true)], null));
        writer.WriteStart();
        return Convert.ToBase64String(bytes.ToArray());
    }

    private static IArrowType Deserialize(string type)
    {
        using var reader = new ArrowStreamReader(new MemoryStream(Convert.FromBase64String(type)));
        return reader.Schema.FieldsList[0].DataType;
    }

    private sealed record Declaration(string Column, string File, string Type, bool HasValues);
}
