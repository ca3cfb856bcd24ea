using Apache.Arrow;
using Apache.Arrow.Ipc;
using Apache.Arrow.Types;
using Skein.Data.Tables.Inference;
using Skein.Data.Tables.Writing;

namespace Skein.Data.Tables.Records;

/// <summary>A kept column and its type, which is an Arrow IPC schema in Base64.</summary>
internal sealed record KeptType(string Column, string Type);

/// <summary>The input's columns that a map copies to its output, each with one type for all files.</summary>
/// <remarks>
/// Columns of Parquet and Arrow keep their values and types, including binary and nested ones. Dictionary and large types become plain
/// ones, and a lake table's structs become JSON text. A column of CSV, JSON or Excel stays text if it has <c>007</c>, a currency or a JSON
/// list. Numbers such as <c>1.250,5</c> become float64, and dates become timestamps in the order of <c>DayFirst</c>.
/// </remarks>
internal static class KeptColumns
{
    /// <summary>Returns the columns to read and write. Collective. Columns without a schema take a pass over the table.</summary>
    /// <param name="table">This rank's share.</param>
    /// <param name="replaced">The columns that the function returns.</param>
    /// <param name="earlier">The result of <see cref="ListTypes"/> for the finished parts; null if there are none.</param>
    /// <param name="notices">Receives notes on the types.</param>
    /// <param name="cancellationToken">Stops the pass.</param>
    /// <exception cref="InvalidDataException">Two files declare different types for a column, or a row is bad.</exception>
    public static ColumnSpec[] Choose(
        Table table, ColumnSpec[] replaced, KeptType[]? earlier, List<Notice> notices, CancellationToken cancellationToken)
    {
        string[] names = [.. table.ColumnNames.Except(replaced.Select(column => table.FindColumn(column.Name)).OfType<string>())];
        Declaration[] local =
            [.. table.Readers.SelectMany(file => ListDeclared(file, names)).DistinctBy(static one => one with { File = "" })];
        Declaration[][] ofRanks = table.Group.AllGather(local);
        ILookup<string, Declaration> declared = ofRanks.SelectMany(static some => some).ToLookup(static one => one.Column);

        ColumnSpec[] texts = [.. names.Where(name => !declared.Contains(name)).Select(AsText)];
        ColumnSpec[] spelled = KeySurvey.AddTypes(table, texts, cancellationToken);
        ColumnSpec[] typed = new KeptNotation(table, notices).AddTypes(spelled, cancellationToken);
        string stringType = Serialize(StringType.Default);
        HashSet<KeptType> earlierTypes = [.. earlier ?? []];
        Dictionary<string, ColumnSpec> surveyed = typed.ToDictionary(static column => column.Name, KeepStrings);
        return [.. names.Select(name => surveyed.GetValueOrDefault(name) ?? Describe(name, Agree(declared[name])))];

        ColumnSpec KeepStrings(ColumnSpec column)
        {
            bool hasOffsets = column.Stored?.Zone is not null && !table.HasTypedValues;
            if (hasOffsets || ParquetOutput.TypeOf(column) is StringType) return AsText(column.Name);
            bool wasString = earlierTypes.Contains(new(column.Name, stringType));
            if (!wasString || RetypedPart.CanConvert(StringType.Default, column)) return column;

            // Correcting the only bad cell of a column must not cost the finished parts.
            notices.Add(NoticeCode.ColumnType,
                $"column '{column.Name}' is kept as text, like in the finished parts; delete the output to store it with its type");
            return AsText(column.Name);
        }

        static ColumnSpec AsText(string name) => new(name, ColumnKind.Text) { IsKey = true, IsCopied = true };

        ColumnSpec Describe(string name, IArrowType type) => new(name, ArrowColumns.KindOf(type) ?? ColumnKind.Text)
        {
            Encoding = ArrowEncoding.OfCopies(type),
            IsCopied = true,
            IsProgramString = table.IsProgramString(name),
        };
    }

    public static KeptType[] ListTypes(ColumnSpec[] columns) =>
        [.. columns.Select(static column => new KeptType(column.Name, Serialize(ParquetOutput.TypeOf(column))))];

    /// <summary>Describes the first difference between two results of <see cref="ListTypes"/> that finished parts cannot follow.</summary>
    /// <param name="earlier">The types of the finished parts.</param>
    /// <param name="now">The wanted types.</param>
    /// <param name="outputs">The wanted columns, which start with the kept ones.</param>
    /// <returns>Null if there is none.</returns>
    public static string? FindChange(KeptType[] earlier, KeptType[] now, IReadOnlyList<ColumnSpec> outputs)
    {
        KeptType[] converted = [.. earlier.Select((old, at) => IsConvertible(old, at) ? now[at] : old)];
        if (converted.SequenceEqual(now)) return null;
        KeptType? changed = now.Except(converted).Concat(converted.Except(now)).FirstOrDefault();
        if (changed is null) return "the kept columns have another order";
        return $"the kept column '{changed.Column}' was {NameType(earlier)}, and is now {NameType(now)}";

        bool IsConvertible(KeptType old, int at) =>
            at < now.Length && old != now[at] && old.Column == now[at].Column && RetypedPart.CanConvert(Deserialize(old.Type), outputs[at]);

        string NameType(KeptType[] types) =>
            types.FirstOrDefault(kept => kept.Column == changed.Column) is { } found ? Deserialize(found.Type).Name : "absent";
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
