using System.Collections.Concurrent;

namespace Skein.Data.Tables.Notation;

/// <summary>A file whose column was read with a decimal mark.</summary>
internal sealed record UsedMark(string Column, char Mark, string File);

/// <summary>Keeps one file for each column and decimal mark, to name the files that disagree. Thread-safe.</summary>
internal sealed class UsedMarks
{
    private readonly ConcurrentDictionary<(string Column, char Mark), string> files = [];

    /// <summary>Returns one note for all columns that were read with both marks, or none.</summary>
    public static Notice[] DescribeConflict(IEnumerable<UsedMark> ofRanks)
    {
        UsedMark[][] conflicts =
        [
            .. ofRanks.OrderBy(static used => used.Column, StringComparer.Ordinal).ThenBy(static used => used.File, StringComparer.Ordinal)
                .GroupBy(static used => used.Column, static (_, all) => all.DistinctBy(static used => used.Mark).ToArray())
                .Where(static marks => marks.Length > 1),
        ];
        if (conflicts is not [[var one, var other], ..]) return [];
        string columns = ColumnNotices.Name([.. conflicts.Select(static marks => marks[0].Column)]);
        string text = $"the files disagree on the decimal mark of {columns}: {one.File} is read with '{one.Mark}', and {other.File} with "
            + $"'{other.Mark}', so a number like 1.250 may be misread; write all files alike, or pass --decimal if they are";
        return [new(NoticeCode.AmbiguousValues, text)];
    }

    /// <summary>Records a mark, unless it is 0. The least name wins, so the order of reading does not matter.</summary>
    public void Add(string column, char mark, string file)
    {
        if (mark != 0) files.AddOrUpdate((column, mark), file, (_, known) => string.CompareOrdinal(known, file) < 0 ? known : file);
    }

    public UsedMark[] List() => [.. files.Select(static pair => new UsedMark(pair.Key.Column, pair.Key.Mark, pair.Value))];
}
