using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Tables.Inference;

namespace Skein.Data.Schemas;

/// <summary>Finds which values of a drafted column enough declared groups have, in bounded memory.</summary>
internal sealed class SharedValues
{
    private const int Minimum = SchemaInference.MinimumCount;

    private readonly SchemaColumn column;
    private readonly Dictionary<string, HashSet<string>> groupsOfValues;

    // The groups with the greatest values, and with the greatest negated ones.
    private readonly Dictionary<string, double> highest = [], lowest = [];

    private SharedValues(SchemaColumn column)
    {
        this.column = column with { Length = TokenEncoder.LongestInput };
        groupsOfValues = column.Values.ToDictionary(static value => value, static _ => new HashSet<string>());
    }

    /// <summary>The numbers that enough groups reach from both sides; null if there are no such numbers.</summary>
    public (double Floor, double Ceiling)? Range =>
        highest.Count == Minimum && -lowest.Values.Min() <= highest.Values.Min() ? (-lowest.Values.Min(), highest.Values.Min()) : null;

    /// <summary>Reads the table once more, for the columns of a draft that has counted rows.</summary>
    public static SharedValues[] Find(Table table, SchemaColumn[] columns, string[] groupColumns)
    {
        SharedValues[] all = Array.ConvertAll(columns, static column => new SharedValues(column));
        SharedValues[] read = Array.FindAll(all, static one => one.column.Type != ColumnType.Identifier);
        ColumnSpec[] specs =
        [
            .. read.Select(static one => new ColumnSpec(one.column.Name, one.column.Type.ToKind())),
            .. groupColumns.Select(static name => new ColumnSpec(name, ColumnKind.Text)),
        ];
        foreach (TableBatch batch in table.Read(specs))
        {
            string[] groups = SchemaRows.Combine([.. batch.Columns.Skip(read.Length)]);
            for (int at = 0; at < read.Length; at++) read[at].Add(batch[at], groups);
        }

        return all;
    }

    public bool Contains(string value) => groupsOfValues[value].Count == Minimum;

    private static void Raise(Dictionary<string, double> peaks, string group, double value)
    {
        peaks[group] = Math.Max(value, peaks.GetValueOrDefault(group, value));
        if (peaks.Count > Minimum) peaks.Remove(peaks.MinBy(static peak => peak.Value).Key);
    }

    private void Add(Column cells, string[] groups)
    {
        for (int row = 0; row < cells.Length; row++)
        {
            if (cells.IsMissing(row)) continue;
            if (column.Type == ColumnType.Category) AddValues([cells.Texts[row]!], groups[row]);
            else if (column.Type is ColumnType.Text or ColumnType.Sequence) AddValues(column.TokensOf(cells.Texts[row]), groups[row]);
            else AddNumbers(column.Type == ColumnType.Vector ? cells.Vectors[row] : [cells.Numbers[row]], groups[row]);
        }
    }

    private void AddValues(IEnumerable<string> values, string group)
    {
        foreach (string value in values)
        {
            if (groupsOfValues.GetValueOrDefault(value) is { Count: < Minimum } groups) groups.Add(group);
        }
    }

    private void AddNumbers(ReadOnlySpan<double> numbers, string group)
    {
        foreach (double number in numbers)
        {
            if (!double.IsFinite(number)) continue;
            Raise(highest, group, number);
            Raise(lowest, group, -number);
        }
    }
}
