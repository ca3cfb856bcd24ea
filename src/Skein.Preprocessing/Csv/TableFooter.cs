using System.Text.RegularExpressions;
using Skein.Core.Notices;

namespace Skein.Preprocessing.Csv;

/// <summary>
/// Finds the rows below the data of a CSV file or worksheet: a row of totals, and notes such as "Source: ...". The file is read an extra
/// time, but only if a batch ends in a row that looks like one of them. Thread-safe.
/// </summary>
/// <param name="readRows">Reads the rows below the header, with their numbers.</param>
/// <param name="notify">Receives the first row of the footer, if there is one, and a description of it.</param>
internal sealed partial class TableFooter(Func<IEnumerable<(long Number, string[] Cells)>> readRows, Action<long, string> notify)
{
    private const int MaxNotes = 20, MinSamples = 2, MinWidthForNotes = 3;
    private readonly Lock gate = new();
    private long? start;

    /// <summary>Whether the table has other files, so that a total may be that of a single row.</summary>
    public bool HasOtherFiles { get; init; }

    /// <summary>Returns the number of the footer's first row, or <see cref="long.MaxValue"/> if a batch cannot contain any of it.</summary>
    /// <param name="lastRow">The last row of the batch.</param>
    /// <param name="later">The rows after the batch, if they can be read without those before them.</param>
    public long StartFor(string[] lastRow, IEnumerable<(long, string[])>? later = null)
    {
        if (!IsNote(lastRow) && !IsLabeledTotal(lastRow)) return long.MaxValue;
        if (later?.Skip(MaxNotes).Any() == true) return long.MaxValue;
        lock (gate) return start ??= Search();
    }

    private static bool IsNote(string[] row) => row.Where(static cell => cell != "").Take(2).ToArray() is [var only]
        && (NoteStart().IsMatch(only) || TotalLabel().IsMatch(only) || QueryStatus().IsMatch(only));

    // No value looks like this, so it ends a table of any width.
    private static bool IsQueryStatus(string[] row) => IsNote(row) && QueryStatus().IsMatch(string.Concat(row));

    private static bool IsLabeledTotal(string[] row) =>
        row.FirstOrDefault(static cell => !CellText.IsMissingNumber(cell) && !NumberParser.IsNumber(cell)) is { } label
        && TotalLabel().IsMatch(label);

    private long Search()
    {
        var columns = new List<(NumberParser Parser, double Sum)>();
        (long Number, string[] Cells) last = (0, []);
        long rows = 0, notes = 0, firstNote = long.MaxValue;
        foreach ((long number, string[] cells) in readRows())
        {
            if (columns.Count >= MinWidthForNotes ? IsNote(cells) : IsQueryStatus(cells))
            {
                if (notes++ == 0) firstNote = number;
                continue;
            }

            (last, rows, notes, firstNote) = ((number, cells), rows + 1, 0, long.MaxValue);
            while (columns.Count < cells.Length) columns.Add((new(), 0));
            for (int at = 0; at < cells.Length; at++) columns[at] = (columns[at].Parser, columns[at].Sum + ValueOf(cells, at));
        }

        if (notes > MaxNotes) return long.MaxValue;
        int fewestRows = HasOtherFiles ? 1 : MinSamples;
        // The sums include the last row. Exports round each cell, so the totals are not exact.
        bool hasTotals = rows > fewestRows && IsLabeledTotal(last.Cells) && Enumerable.Range(0, last.Cells.Length).Any(at =>
            ValueOf(last.Cells, at) is not 0 and var total && Math.Abs(columns[at].Sum - (2 * total)) <= 1e-3 * Math.Abs(total));
        if (hasTotals) notify(last.Number, "a row of totals");
        if (notes > 0) notify(firstNote, $"{Plural.Count(notes, "row")} of notes");
        return hasTotals ? last.Number : firstNote;

        double ValueOf(string[] cells, int at) => columns[at].Parser.TryParse(cells[at], out double value) ? value : 0;
    }

    [GeneratedRegex(@"(?i)^((grand )?totals?|sum|summe|gesamt|totale|totaal|合计|合計):?$")]
    private static partial Regex TotalLabel();

    [GeneratedRegex(@"(?i)^([#*©] |(sources?|notes?|quelle) ?:|(exported|generated|copyright)[ :]|\x1A$)")]
    private static partial Regex NoteStart();

    [GeneratedRegex(@"(?i)^(\(\d+ row(s|\(s\))?( affected)?\)$|completion time: \d{4}-)")]
    private static partial Regex QueryStatus();
}
