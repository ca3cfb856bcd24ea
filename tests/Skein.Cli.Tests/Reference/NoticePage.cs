using Skein.Core.Notices;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>Writes the reference of notes and warnings from the comments of <see cref="NoticeCode"/>.</summary>
internal static class NoticePage
{
    private const string SourceFile = "src/Skein.Core/Notices/NoticeCode.cs";
    private const string HeadingMark = "// ";

    private const string Introduction = """
        A *note* reports a decision that Skein has made. A *warning* reports a problem that did not stop the command. Both are *notices*,
        and each has a stable code, such as `target-leakage`. This page says what each code means, and what to do about it.

        In the terminal, a notice is a line on stderr that starts with `note:`, `warning:` or `skein:`. That line does not show the code.
        To get the code, read `notices` in the run's `summary.json`, or pass `--json`. Each entry of `notices` has a `code`, a `level` and a
        `text`. Scripts should test the code, because the text may change between releases.

        The commands `train`, `predict`, `evaluate` and `explain` list `notices` in their [JSON result](json.md). So do the federated
        commands, except `devices`. The field `warnings` of a training run repeats the texts of the warnings about the model or its metrics.
        In C#, read `Notices` of `JobResult`, `TrainSummary` or `DeviceResult`, or set `PredictionOptions.NoticeRaised`.

        Some notices are not in the result:

        - Under differential privacy, the result lists only the notices that reveal nothing about the data or the participants.
          The run's private file `outside-guarantee.jsonl` has all of them.
        - The result keeps at most 1,000 runtime events of a process. Later ones are only in the logs.
        - Messages of `skein launch` itself, and messages that come after the result is written, are only in the logs.
        - With parameter servers, `--gossip push` or serverless functions, the other workers' messages are only in the logs.
        """;

    public static string Write()
    {
        Dictionary<NoticeCode, string> headings = ReadHeadings();
        var page = new MarkdownPage("Notes and warnings", $"the comments in `{SourceFile}`");
        page.Add(Introduction);
        IGrouping<string, NoticeCode>[] sections = [.. Enum.GetValues<NoticeCode>().GroupBy(code => headings[code])];
        page.Add("The codes are grouped by topic:");
        page.Add(string.Join('\n', sections.Select(static section => $"- [{section.Key}](#{MarkdownPage.NameAnchor(section.Key)})")));
        foreach (IGrouping<string, NoticeCode> section in sections)
        {
            page.AddHeading(2, section.Key);
            foreach (NoticeCode code in section.OrderBy(static code => $"{code}", StringComparer.Ordinal)) AddEntry(page, code);
        }

        return page.ToString();
    }

    private static void AddEntry(MarkdownPage page, NoticeCode code)
    {
        var notice = new Notice(code, "");
        string summary = XmlComments.ReadSummary(typeof(NoticeCode).GetField($"{code}")!);
        page.AddHeading(3, notice.Code);
        page.Add($"**{notice.Level}.**\n{summary}");
    }

    /// <summary>Returns the nearest plain comment above each code. The XML documentation does not have those comments.</summary>
    private static Dictionary<NoticeCode, string> ReadHeadings()
    {
        Dictionary<NoticeCode, string> headings = [];
        string heading = "";
        foreach (string line in File.ReadLines(Repository.PathOf(SourceFile)).Select(static line => line.Trim()))
        {
            if (line.StartsWith(HeadingMark, StringComparison.Ordinal)) heading = line[HeadingMark.Length..];
            if (line is ['[', .., ',']) headings[Enum.Parse<NoticeCode>(line.Split(' ')[^1].TrimEnd(','))] = heading;
        }

        return headings;
    }
}
