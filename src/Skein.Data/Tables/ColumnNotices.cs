using System.Text.RegularExpressions;

namespace Skein.Data.Tables;

/// <summary>Gives one cause one note, however many columns it affects.</summary>
internal static partial class ColumnNotices
{
    private const int MaxNames = 8;
    private const string Quoted = @"'.*?'(?=[ ,;:)]|$)";

    /// <summary>
    /// Joins the notices that start with <c>column 'NAME'</c>, and differ only in that name, their counts and their examples. The first
    /// keeps its place and its text, and names the other columns.
    /// </summary>
    public static Notice[] Merge(IEnumerable<Notice> notices) => [.. notices.Distinct().GroupBy(FindCause, static (_, same) => Join(same))];

    /// <summary>Returns "column 'a'" or "columns 'a', 'b'", and counts the rest of a long list.</summary>
    public static string Name(IReadOnlyList<string> columns)
    {
        string listed = $"{Plural.Inflect(columns.Count, "column")} {NameLookup.List([.. columns.Take(MaxNames)])}";
        return columns.Count > MaxNames ? $"{listed} and {Plural.Count(columns.Count - MaxNames, "other")}" : listed;
    }

    private static (string Code, string Text) FindCause(Notice notice)
    {
        Match subject = Subject().Match(notice.Text);
        return (notice.Code, subject.Success ? Details().Replace(notice.Text[subject.Length..], "") : notice.Text);
    }

    private static Notice Join(IEnumerable<Notice> notices)
    {
        Notice[] same = [.. notices];
        string[] others = [.. same.Select(static notice => Subject().Match(notice.Text).Groups["name"].Value).Distinct().Skip(1)];
        return others is [] ? same[0] : same[0] with { Text = $"{same[0].Text}; likewise for {Name(others)}" };
    }

    [GeneratedRegex("^column '(?<name>.*?)' (?=is |has |holds |mixes |of )")]
    private static partial Regex Subject();

    // In order: a cell with its place, an example, an option that names the column, and a count with its noun. A unit is no detail.
    [GeneratedRegex(
        $@"(?<=dates: |since ).*, (line|row) \d+ has {Quoted}|(?<=(such as|as in|both|and|since|of|;) ){Quoted}"
        + @"|--column .*?:(?=category|number|datetime)|--ignore .*|(?<=[ (])\d[\d,.-]*( (infinite )?[a-z]+)?|\bcounts?\b")]
    private static partial Regex Details();
}
