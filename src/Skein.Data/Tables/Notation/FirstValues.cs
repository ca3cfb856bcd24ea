using System.Collections.Concurrent;
using Skein.Data.Tables.Inference;

namespace Skein.Data.Tables.Notation;

/// <summary>
/// Finds a column's unit, placeholders and magnitude in the table's first values, for a reader that has not surveyed all rows. Only a
/// doubtful cell asks for them. Private rows have no vote. Thread-safe.
/// </summary>
internal sealed class FirstValues(Table table)
{
    private const int Voters = 1000;

    private readonly ConcurrentDictionary<int, Verdict> found = [];

    /// <summary>Returns the unit of at least half of the values, or null.</summary>
    public ColumnUnit? FindUnit(int column) => Find(column).Unit;

    /// <summary>Returns the note for a column that has a unit.</summary>
    public Notice DescribeUnit(int column) => new(NoticeCode.ColumnType, Find(column).UnitNote!);

    /// <summary>Returns whether a possible placeholder occurs more than once.</summary>
    public bool Repeats(int column, ReadOnlySpan<char> word) => Find(column).Words.GetAlternateLookup<ReadOnlySpan<char>>().Contains(word);

    /// <summary>Returns the largest magnitude of the numbers; infinity if there are none, or if any has a sign such as %.</summary>
    public double FindMaxPlain(int column) => Find(column).MaxPlain;

    private Verdict Find(int column) => found.GetOrAdd(column, static (at, self) => self.Search(at), this);

    private Verdict Search(int column)
    {
        List<string> values = table.Options.IsolatesRows ? [] : Read(column);
        var cells = new Cells(null, row => values[row], new NumberParser());
        var statistics = new ColumnStatistics(table.ColumnNames[column], table.ColumnNames.Count, dayFirst: null) { Units = new() };
        statistics.Add(cells, new([cells], values.Count, new(table.Name, "value", 1)), isSkipped: null);
        var units = UnitRules.For(statistics, table.Options.DecimalMark);
        IEnumerable<string> words = values.Where(static value => Placeholders.MayBe(value)).CountBy(static word => word)
            .Where(static word => word.Value > 1).Select(static word => word.Key);
        bool arePlain = statistics.Numbers > 0 && !statistics.Notation.HasSigns;
        double maxPlain = arePlain ? Math.Max(-statistics.Min, statistics.Max) : double.PositiveInfinity;

        // As for a target, a cell in another unit is bad instead of missing.
        return new(units?.ToUnit(isTarget: true), units?.DescribeNumbers(isTarget: true), [.. words], maxPlain);
    }

    private List<string> Read(int column)
    {
        List<string> values = [];
        try
        {
            foreach (RawBatch batch in table.ReadFromStart(column))
            {
                for (int row = 0; row < batch.Count; row++)
                {
                    if (batch.Columns[0].TextOf(row) is [_, ..] text) values.Add(text.ToString());
                    if (values.Count == Voters) return values;
                }
            }
        }
        catch (InvalidDataException) when (values.Count > 0)
        {
            // The pass that reaches the malformed row reports it, after any earlier error.
        }

        return values;
    }

    private sealed record Verdict(ColumnUnit? Unit, string? UnitNote, HashSet<string> Words, double MaxPlain);
}
