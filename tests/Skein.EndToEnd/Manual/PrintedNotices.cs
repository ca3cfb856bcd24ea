using System.Text.Json;
using System.Text.RegularExpressions;

namespace Skein.EndToEnd;

/// <summary>Finds the notices in the output of commands. Printed notices have no codes, so these come from the runs' summaries.</summary>
internal sealed partial class PrintedNotices
{
    private readonly Notice[] recorded;

    private PrintedNotices(Notice[] recorded) => this.recorded = recorded;

    /// <summary>Reads the notices of all runs below a folder.</summary>
    public static PrintedNotices ReadRuns(string folder)
    {
        var search = new EnumerationOptions { RecurseSubdirectories = true, AttributesToSkip = FileAttributes.ReparsePoint };
        return new([.. Directory.EnumerateFiles(folder, "summary.json", search).SelectMany(ReadSummary)]);
    }

    /// <summary>Returns the printed notices. One that no run has recorded gets "note" or "warning" as its code.</summary>
    public IEnumerable<Notice> FindIn(IEnumerable<string> output)
    {
        foreach (Match line in output.Select(static line => NoticeLine().Match(line)).Where(static line => line.Success))
        {
            string text = line.Groups["text"].Value;
            Notice? known = Array.Find(recorded, notice => notice.Text == text);
            if (known is not null) yield return known;
            else if (line.Groups["prefix"].Value == "note") yield return new("note", NoticeLevel.Note, text);
            else if (line.Groups["prefix"].Value == "warning") yield return new("warning", NoticeLevel.Warning, text);
        }
    }

    private static Notice[] ReadSummary(string path) =>
        JsonElement.Parse(File.ReadAllText(path)).TryGetProperty("notices", out JsonElement notices)
            ? notices.Deserialize<Notice[]>(JsonSerializerOptions.Web)!
            : [];

    // "skein: " also begins messages that are not notices.
    [GeneratedRegex(@"^(\[\d+\])?\s*(?<prefix>note|warning|skein: warning|skein): (?<text>.*)$")]
    private static partial Regex NoticeLine();
}
