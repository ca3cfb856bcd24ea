namespace Skein.Workloads.FineTuning;

/// <summary>Counts what the user should know about a file's examples, and remembers where each finding first occurred.</summary>
internal sealed class ExampleFindings
{
    // The names of unused fields come from the data, so there may be any number of different findings.
    private const int MostFindings = 40;

    private readonly OrderedDictionary<(NoticeCode Code, string Text), (string First, string Last, int Count)> found = [];
    private string place = "";

    public IEnumerable<Notice> Notices => found.Select(static entry => new Notice(
        entry.Key.Code, $"{entry.Value.First}{(entry.Value.Count > 1 ? $" and {entry.Value.Count - 1:N0} more" : "")}: {entry.Key.Text}"));

    /// <summary>Sets the file and the line of the findings that follow.</summary>
    public void StartExample(string location) => place = location;

    public void Add(NoticeCode code, string text)
    {
        if (code == NoticeCode.UnusedColumn && found.Count >= MostFindings && !found.ContainsKey((code, text))) text = "further notes";
        found[(code, text)] = found.TryGetValue((code, text), out var known)
            ? (known.First, place, known.Count + (known.Last == place ? 0 : 1))
            : (place, place, 1);
    }
}
