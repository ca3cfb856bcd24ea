using System.Collections.Concurrent;
using Skein.Data.Tables;

namespace Skein.Data.Storage.Lake;

/// <summary>Finds the sizes and versions of a remote table's files, each once and without listing its log. Thread-safe.</summary>
internal sealed class LakeObjects(ObjectStore store, string table)
{
    private readonly ConcurrentDictionary<string, StoredObject> known = [];

    /// <summary>Lists the files that are not yet known, given by their paths inside the table.</summary>
    public void List(IEnumerable<string> paths)
    {
        foreach (IGrouping<string, string> group in paths.Where(path => !known.ContainsKey(path)).GroupBy(CutWhereLogDiffers))
        {
            HashSet<string> wanted = [.. group];
            foreach (StoredObject found in store.List($"{table}/{FindCommonPrefix(wanted)}"))
            {
                string path = found.Url[(table.Length + 1)..];
                if (wanted.Remove(path)) known[path] = found;
                if (wanted.Count == 0) break;
            }
        }
    }

    /// <summary>Returns a file that has been listed; null if it is missing.</summary>
    public DataFile? Find(string path, string folder) =>
        known.TryGetValue(path, out StoredObject? found) ? new RemoteObject(store, found).ToFile(folder) : null;

    private static string CutWhereLogDiffers(string path)
    {
        int shared = path.AsSpan().CommonPrefixLength($"{DeltaListing.Folder}/");
        return path[..Math.Min(shared + 1, path.Length)];
    }

    private static string FindCommonPrefix(IEnumerable<string> paths)
    {
        string common = paths.Aggregate(static (prefix, path) => prefix[..prefix.AsSpan().CommonPrefixLength(path)]);
        return common is [.., var last] && char.IsHighSurrogate(last) ? common[..^1] : common;
    }
}
