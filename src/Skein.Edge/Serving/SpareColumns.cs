using Skein.Preprocessing.Csv;

namespace Skein.Edge.Serving;

/// <summary>
/// The columns of its training data that a served forecast's first version has left out. Each run chooses its columns, so a later version
/// may need them, unless a caller has omitted them. Thread-safe.
/// </summary>
internal sealed class SpareColumns(IEnumerable<string> omitted)
{
    private readonly Lock gate = new();
    private volatile string[] names = [.. omitted];

    public IReadOnlyList<string> Names => names;

    /// <summary>Removes the columns that a caller's row lacks.</summary>
    public void RemoveAbsent(IReadOnlyDictionary<string, object?> row)
    {
        if (Array.TrueForAll(names, row.ContainsKey)) return;
        var supplied = new NameLookup(row.Keys);
        lock (gate) names = Array.FindAll(names, name => supplied.IndexOf(name) >= 0);
    }
}
