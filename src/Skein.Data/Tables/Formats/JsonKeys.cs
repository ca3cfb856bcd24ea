using System.Text.Json;

namespace Skein.Data.Tables.Formats;

/// <summary>
/// Collects the keys of a JSON Lines file as its columns. Spark leaves out null values, so a key that the first row lacks is placed before
/// the key that follows it in its row, which restores the table's order. Thread-safe once frozen.
/// </summary>
internal sealed class JsonKeys
{
    private readonly Dictionary<string, int> indices = [];
    private readonly LinkedList<string> order = [];
    private readonly List<LinkedListNode<string>> nodes = [];

    // The nodes from this index on are new in the current row, and no known key has followed them yet.
    private int firstUnplaced;
    private bool isFrozen;
    private List<string> row = [];

    public int Count => indices.Count;

    /// <summary>The keys of each row that had a new one. These rows alone give the same columns in the same order.</summary>
    public List<List<string>> Rows { get; } = [];

    public bool Contains(string key) => indices.ContainsKey(key);

    /// <summary>Returns a key's column. Before <see cref="Freeze"/>, new keys are added and the numbers are provisional.</summary>
    /// <exception cref="JsonException">The key is new, and the keys are frozen.</exception>
    public int IndexOf(string key, bool startsRow)
    {
        bool isKnown = indices.TryGetValue(key, out int index);
        if (isFrozen) return isKnown ? index : throw new JsonException($"the key {CellText.Quote(key)} appeared after the file was opened");
        if (startsRow) (firstUnplaced, row) = (nodes.Count, new(row.Count));
        row.Add(key);
        if (!isKnown)
        {
            if (Rows.LastOrDefault() != row) Rows.Add(row);
            nodes.Add(order.AddLast(key));
            return indices[key] = nodes.Count - 1;
        }

        for (; firstUnplaced < nodes.Count && index < firstUnplaced; firstUnplaced++)
        {
            order.Remove(nodes[firstUnplaced]);
            order.AddBefore(nodes[index], nodes[firstUnplaced]);
        }

        return index;
    }

    /// <summary>Numbers the columns in their final order, and returns their names.</summary>
    public string[] Freeze()
    {
        isFrozen = true;
        Rows.Clear();
        foreach ((int index, string key) in order.Index()) indices[key] = index;
        return [.. order];
    }
}
