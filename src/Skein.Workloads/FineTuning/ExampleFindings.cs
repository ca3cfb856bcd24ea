namespace Skein.Workloads.FineTuning;

/// <summary>Counts what the user should know about a file's examples, and remembers where each finding first occurred.</summary>
internal sealed class ExampleFindings
{
    // The names of unused fields come from the data, so there may be any number of different findings.
    private const int MostFindings = 40;

    private readonly OrderedDictionary<(string Level, string Text), (string First, string Last, int Count)> found = [];
    private string place = "";

    /// <summary>The lines for a data report.</summary>
    public IEnumerable<string> Lines => found.Select(static entry => $"{entry.Key.Level}: {entry.Value.First}"
        + $"{(entry.Value.Count > 1 ? $" and {entry.Value.Count - 1:N0} more" : "")}: {entry.Key.Text}");

    /// <summary>Sets the file and the line of the findings that follow.</summary>
    public void StartExample(string location) => place = location;

    public void Note(string text) => Add("note", found.Count < MostFindings || found.ContainsKey(("note", text)) ? text : "further notes");

    public void Warn(string text) => Add("warning", text);

    private void Add(string level, string text) => found[(level, text)] = found.TryGetValue((level, text), out var known)
        ? (known.First, place, known.Count + (known.Last == place ? 0 : 1))
        : (place, place, 1);
}
