namespace Skein.Data.Tables.Writing;

/// <summary>Counts the cells that <see cref="CsvOutput"/> escapes. Other programs read the apostrophe as part of the value.</summary>
internal sealed class EscapedCells
{
    private long count;
    private string example = "";

    public void Add(string column, string text)
    {
        if (count++ == 0) example = $"{CellText.Quote(text)} in {CellText.Quote(column)}";
    }

    /// <summary>Raises a note if any rank has escaped a cell. Collective.</summary>
    public void Report(ReadingGroup group, Action<Notice> notify)
    {
        if (group.Total(count) is not (> 0 and var total)) return;
        notify.Invoke(NoticeCode.EscapedCells,
            $"{Plural.Count(total, "cell")}, such as {group.AllGather(example).First(static one => one != "")}, got a leading apostrophe, "
            + "so that a spreadsheet does not run them as formulas; a .parquet or .jsonl output keeps them as written");
    }
}
