using System.Text.RegularExpressions;

namespace Skein.Hosting.Observability.Dashboard;

/// <summary>Lines that the processes of a run have written.</summary>
/// <param name="Logs">The names of all logs, without their ending.</param>
/// <param name="Lines">The last lines that were looked for, in order, with the log that each is in.</param>
/// <param name="IsCut">Whether there is more than was looked through.</param>
internal sealed partial record RunLogs(IReadOnlyList<string> Logs, IReadOnlyList<RunLogs.Line> Lines, bool IsCut)
{
    private const int MaxLines = 1000;
    private const int LongestLine = 2000;
    private const long MaxBytes = 16 << 20;
    private const long BytesOfAllLogs = 128 << 20;
    private const int LinesOfManyLogs = 50;

    /// <summary>Looks through the ends of a run's logs.</summary>
    /// <param name="directory">The run's folder.</param>
    /// <param name="log">The only one that is wanted; null for all.</param>
    /// <param name="text">What lines have to contain, in large letters or small; empty for all lines.</param>
    public static RunLogs Find(string directory, string? log, string text)
    {
        string[] paths = [.. Directory.EnumerateFiles(directory, "*.log").OrderBy(static path => path.Length).ThenBy(static path => path)];
        string[] wanted = [.. paths.Where(path => log is null || Path.GetFileNameWithoutExtension(path) == log)];
        bool areMany = wanted.Length > RankOverview.FewRanks;
        int linesPerLog = areMany ? LinesOfManyLogs : MaxLines / Math.Max(1, wanted.Length);
        long bytesPerLog = Math.Min(MaxBytes, BytesOfAllLogs / Math.Max(1, wanted.Length));
        var lines = new List<Line>();
        bool isCut = false;
        foreach (string path in wanted)
        {
            string name = Path.GetFileNameWithoutExtension(path);
            var last = new Queue<Line>();
            using var file = new FileStream(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete);
            if (file.Length > bytesPerLog)
            {
                file.Seek(-bytesPerLog, SeekOrigin.End);
                isCut = true;
            }

            using var reader = new StreamReader(file);
            while (reader.ReadLine() is { } line)
            {
                if (!line.Contains(text, StringComparison.OrdinalIgnoreCase)) continue;
                last.Enqueue(new Line(name, Colour().Replace(line.Length > LongestLine ? $"{line.AsSpan(0, LongestLine)}…" : line, "")));
                if (last.Count <= linesPerLog) continue;
                last.Dequeue();
                isCut = true;
            }

            lines.AddRange(last);
        }

        if (areMany) lines = [.. MergeEqualLogs(lines).Take(MaxLines)];
        isCut |= areMany && lines.Count == MaxLines;
        return new RunLogs([.. paths.Select(static path => Path.GetFileNameWithoutExtension(path)!)], lines, isCut);
    }

    /// <summary>Lists logs with the same lines once, and the rarest first: one failure makes all other ranks write the same.</summary>
    private static IEnumerable<Line> MergeEqualLogs(List<Line> lines)
    {
        var byContent = lines.GroupBy(static line => line.Log)
            .GroupBy(static log => string.Join('\n', log.Select(static line => line.Text)));
        foreach (var same in byContent.OrderBy(static same => same.Count()))
        {
            IGrouping<string, Line> first = same.First();
            foreach (Line line in first) yield return line;
            int copies = same.Count() - 1;
            if (copies > 0) yield return new Line(first.Key, $"(the same in {Plural.Count(copies, "more log")})");
        }
    }

    // What programs write to colour a terminal.
    [GeneratedRegex(@"\x1b\[[0-9;?]*[A-Za-z]")]
    private static partial Regex Colour();

    /// <summary>A line of a log.</summary>
    internal sealed record Line(string Log, string Text);
}
