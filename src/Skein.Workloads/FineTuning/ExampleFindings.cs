using Skein.Data.Tables;

namespace Skein.Workloads.FineTuning;

/// <summary>Counts what the user should know about a file's examples, and remembers where each finding first occurred.</summary>
internal sealed class ExampleFindings
{
    // The names of unused fields come from the data, so there may be any number of different findings.
    private const int MaxFindings = 40;

    private readonly OrderedDictionary<(NoticeCode Code, string Text), (Place First, Place Last, long Count)> found = [];
    private Place place;

    /// <summary>Sets the file and the line of the findings that follow.</summary>
    public void StartExample(RowPlaces places, int row) => place = new(places.File, places.Unit, places.NumberOf(row));

    /// <summary>Sets the row of the findings that follow. It is an index in a segment, whose lines differ from run to run.</summary>
    public void StartExample(int row) => place = new(File: "", Unit: "", row);

    /// <summary>Adds the findings of a segment, at the files and the lines of its rows.</summary>
    public void AddSegment(Finding[] findings, ExampleRow[] rows)
    {
        foreach (Finding finding in findings)
        {
            ExampleRow row = rows[finding.First.Number];
            StartExample(row.Places, row.Index);
            Add(finding with { First = place });
        }
    }

    public void Add(NoticeCode code, string text) => Add(new Finding(code, text, place, 1));

    /// <summary>Returns the notices about the rows of all ranks. Collective.</summary>
    /// <param name="group">The ranks.</param>
    /// <param name="firstFile">The file whose lines this rank has counted from the start of its share; or null.</param>
    /// <param name="earlierLines">The number of lines before that start.</param>
    public Notice[] Gather(ReadingGroup group, string? firstFile, long earlierLines)
    {
        Finding[] own = Array.ConvertAll(List(), one => one with { First = Renumber(one.First) });
        var all = new ExampleFindings();
        foreach (Finding finding in group.AllGather(own).SelectMany(static ofRank => ofRank)) all.Add(finding);
        return Array.ConvertAll(
            all.List(),
            static one => new Notice(one.Code, $"{one.First}{(one.Count > 1 ? $" and {one.Count - 1:N0} more" : "")}: {one.Text}"));

        Place Renumber(Place first) => first.File == firstFile ? first with { Number = first.Number + earlierLines } : first;
    }

    public Finding[] List() =>
        [.. found.Select(static entry => new Finding(entry.Key.Code, entry.Key.Text, entry.Value.First, entry.Value.Count))];

    private void Add(Finding finding)
    {
        (NoticeCode code, string text, Place first, long count) = finding;
        if (code == NoticeCode.UnusedColumn && found.Count >= MaxFindings && !found.ContainsKey((code, text))) text = "further notes";
        found[(code, text)] = found.TryGetValue((code, text), out var known)
            ? (known.First, first, known.Count + count - (known.Last == first ? 1 : 0))
            : (first, first, count);
    }

    internal readonly record struct Place(string File, string Unit, long Number)
    {
        public override string ToString() => new RowPlaces(File, Unit, Number).Describe(0);
    }

    internal sealed record Finding(NoticeCode Code, string Text, Place First, long Count);
}
