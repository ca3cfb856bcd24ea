namespace Skein.Core.Notices;

/// <summary>
/// Appends a notice's code to its printed line, as in <c>note: left out 'id' [unused-column]</c>. A host receives the messages of all of a
/// job's processes as lines, and needs the codes for its logger.
/// </summary>
internal static class NoticeTag
{
    /// <summary>The environment variable that asks a process to tag the lines on its console.</summary>
    public const string Variable = "SKEIN_TAG_NOTICES";

    private const string Opening = " [";

    private static Dictionary<string, Notice> BlankByCode => field ??= Enum.GetValues<NoticeCode>()
        .Select(static code => new Notice(code, ""))
        .ToDictionary(static notice => notice.Code);

    public static bool IsRequested => Environment.GetEnvironmentVariable(Variable) == "1";

    public static string Format(Notice notice) => $"{notice}{Opening}{notice.Code}]";

    /// <summary>Returns the notice that <see cref="Format"/> wrote; null for any other line.</summary>
    public static Notice? Parse(string line)
    {
        int start = line.LastIndexOf(Opening, StringComparison.Ordinal);
        if (start < 0 || !line.EndsWith(']')) return null;
        string code = line[(start + Opening.Length)..^1];
        if (!BlankByCode.TryGetValue(code, out Notice? blank)) return null;

        string prefix = blank.ToString();
        string printed = line[..start];
        return printed.StartsWith(prefix, StringComparison.Ordinal) ? blank with { Text = printed[prefix.Length..] } : null;
    }
}
