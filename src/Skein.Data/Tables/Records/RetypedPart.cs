using Apache.Arrow.Types;
using Skein.Data.Tables.Shares;
using Skein.Data.Tables.Writing;

namespace Skein.Data.Tables.Records;

/// <summary>Rewrites a finished part after other rows have changed the type of a kept column, without calling the function.</summary>
/// <remarks>
/// The map is refused if a part lacks the cells' spelling, as from float64 to text, or if the new type comes from decimal commas.
/// </remarks>
internal static class RetypedPart
{
    /// <summary>Returns whether stored values still show the input's text, from which the column is written.</summary>
    public static bool CanConvert(IArrowType stored, ColumnSpec wanted)
    {
        if (!IsKeptText(wanted)) return false;
        // A float64 does not tell 1.50 from 1.5.
        return stored is StringType or Int64Type or Date32Type || (stored is DoubleType && wanted.Stored?.Id == ArrowTypeId.Int64);
    }

    /// <summary>Copies a part with the wanted types. It may already have them.</summary>
    public static void Write(string source, string target, IReadOnlyList<ColumnSpec> wanted)
    {
        var file = new DataFile(source, new FileInfo(source).Length, () => File.OpenRead(source));
        var part = new ParquetFile(file, new() { KeepsSource = true });
        if (part.Names.Count != wanted.Count) throw new InvalidDataException($"{target} cannot be converted to new types: delete it");
        ColumnSpec[] columns = [.. wanted.Select((column, at) => Describe(column, part.SourceTypes![at]!))];
        IEnumerable<RawBatch> batches = part.Read([.. Enumerable.Range(0, columns.Length)], RowRange.All);
        TableWriter.Write(target, columns, batches.Select(CopyBatch));

        Column[] CopyBatch(RawBatch batch) => [.. columns.Zip(batch.Columns, (column, cells) => Copy(column, cells, batch.Count))];
    }

    private static bool IsKeptText(ColumnSpec column) => column is { IsCopied: true, Encoding: null, Kind: ColumnKind.Text };

    private static ColumnSpec Describe(ColumnSpec wanted, IArrowType stored)
    {
        bool isRetyped = IsKeptText(wanted) && stored.TypeId != ParquetOutput.TypeOf(wanted).TypeId;
        return isRetyped ? wanted : wanted with { Encoding = ArrowEncoding.OfCopies(ArrowCopy.FindType(stored)!) };
    }

    private static Column Copy(ColumnSpec column, Cells cells, int count)
    {
        IEnumerable<int> rows = Enumerable.Range(0, count);
        if (column.Encoding is null) return Column.FromTexts(column.Name, [.. rows.Select(row => cells.TextOf(row).ToString())]);
        Apache.Arrow.ArrayData copy = ArrowCopy.Gather(column.Encoding.Type, [.. rows.Select(row => cells.Source![row])]);
        return new(column.Name, column.Kind, rows.Select(row => new ArrowRun(copy, row)).ToArray());
    }
}
