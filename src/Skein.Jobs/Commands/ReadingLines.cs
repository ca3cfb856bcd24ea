using System.Diagnostics;

namespace Skein.Jobs.Commands;

/// <summary>Prints progress to stderr while a large table is prepared, which takes several passes over it.</summary>
internal sealed class ReadingLines(string data)
{
    private const long FewestRows = 100_000;
    private static readonly TimeSpan Interval = TimeSpan.FromSeconds(3);

    private long printedAt = Stopwatch.GetTimestamp(), previousRows;
    private bool isRereading;

    /// <summary>Takes the number of rows that the current pass has read.</summary>
    public void Report(long rows)
    {
        if (rows < previousRows) isRereading = true;
        previousRows = rows;
        if (rows < FewestRows || Stopwatch.GetElapsedTime(printedAt) < Interval) return;
        printedAt = Stopwatch.GetTimestamp();
        Messages.Inform($"reading {LocalPath.HidePasswords(data)}{(isRereading ? " again" : "")}: {rows:N0} rows");
    }
}
