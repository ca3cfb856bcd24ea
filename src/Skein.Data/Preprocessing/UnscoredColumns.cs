using Skein.Data.Csv;

namespace Skein.Data.Preprocessing;

/// <summary>The columns that an anomaly detector leaves out, because nearly every new value there is unlike the old ones.</summary>
internal static class UnscoredColumns
{
    public static bool Includes(ColumnType type) => type is ColumnType.DateTime or ColumnType.Text or ColumnType.Sequence;

    /// <summary>Returns their names, and notes them.</summary>
    public static string[] Find(Table table, TableTask task, IEnumerable<ColumnProfile> columns, List<string> notices)
    {
        // The window's time orders the rows even where it does not split them.
        string? name = task.TimeColumn ?? table.Window?.TimeColumn?.Name;
        string? time = task.Initial is null && name is not null ? table.GetColumn(name) : null;
        string[] others = [.. columns.Where(column => column.Name != time && Includes(column.Type)).Select(static column => column.Name)];
        if (time is not null) notices.Add($"'{time}' only orders the rows, and is not an input of the model");
        if (others.Length > 0) notices.Add($"left out {NameLookup.List(others)}: --task anomaly scores no dates, texts or sequences");
        return time is null ? others : [time, .. others];
    }
}
