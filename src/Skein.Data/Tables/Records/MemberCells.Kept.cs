using Skein.Data.Tables.Writing;

namespace Skein.Data.Tables.Records;

// A kept column is copied to the output instead of being read into a member.
internal sealed partial class MemberCells
{
    public long EstimateBytes(int row) => column.Values is object?[] cells ? StoredValues.EstimateBytes(cells[row]) : 0;

    /// <summary>Copies some rows of a kept column, which then outlive the batch.</summary>
    /// <exception cref="InvalidDataException">Other files store the column with a type, but this one does not.</exception>
    public Column Copy(ColumnSpec spec, int[] rows)
    {
        if (spec.Encoding is null) return column.Take(rows);
        if (stored.Source is null && !Array.TrueForAll(rows, column.IsMissing))
        {
            throw new InvalidDataException(
                $"column '{spec.Name}' cannot be kept, since only some files declare its type: return a member of that name");
        }

        Apache.Arrow.ArrayData copy = ArrowCopy.Gather(spec.Encoding.Type, Array.ConvertAll(rows, FindSource));
        return new(spec.Name, spec.Kind, rows.Select((_, at) => new ArrowRun(copy, at)).ToArray());
    }

    /// <summary>Returns a kept column whose <see cref="Copy"/> still works after the next batch is read.</summary>
    public MemberCells Detach(ColumnSpec spec)
    {
        if (spec.Encoding is null || stored.Source is null) return this;
        Apache.Arrow.ArrayData copy = ArrowCopy.Gather(spec.Encoding.Type, [.. Enumerable.Range(0, column.Length).Select(FindSource)]);
        return new(column, stored with { Source = new(copy, 0) }, storedRows: null, rounding);
    }
}
