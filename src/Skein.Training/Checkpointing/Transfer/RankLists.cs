using System.IO.Compression;
using System.Text.Json;

namespace Skein.Training.Checkpointing.Transfer;

/// <summary>
/// An <c>all_gather_object</c> for long lists that are equal on many ranks, such as the descriptions of their tensors. The ranks first
/// exchange hashes, and only the first rank with each hash sends its list, as compressed JSON.
/// </summary>
internal static class RankLists
{
    /// <summary>Returns every rank's list, indexed by rank. Equal lists share one array, and equal items one object. Collective.</summary>
    public static T[][] AllGather<T>(IReadOnlyList<ProcessGroup> groups, IEnumerable<T> local)
    {
        byte[] packed = Pack(local);
        ulong hash = Fingerprint.Of(packed, 0);
        (int rank, IReadOnlyList<ulong> hashes) = ValueCollectives.AllGather(groups, hash);
        bool isRepeated = hashes.Take(rank).Contains(hash);
        IReadOnlyList<byte[]> sent = ValueCollectives.AllGather(groups, isRepeated ? [] : packed).Values;

        Dictionary<string, T> items = [];
        Dictionary<ulong, T[]> lists = [];
        foreach ((ulong key, byte[] content) in hashes.Zip(sent))
        {
            if (!lists.ContainsKey(key)) lists[key] = Unpack(content, items);
        }

        return [.. hashes.Select(key => lists[key])];
    }

    private static byte[] Pack<T>(IEnumerable<T> list)
    {
        using var packed = new MemoryStream();
        using (var lines = new StreamWriter(new DeflateStream(packed, CompressionLevel.Optimal)))
        {
            foreach (T item in list) lines.WriteLine(JsonSerializer.Serialize(item));
        }

        return packed.ToArray();
    }

    private static T[] Unpack<T>(byte[] packed, Dictionary<string, T> known)
    {
        List<T> list = [];
        using var lines = new StreamReader(new DeflateStream(new MemoryStream(packed), CompressionMode.Decompress));
        while (lines.ReadLine() is { } line)
        {
            if (!known.TryGetValue(line, out T? item)) known[line] = item = JsonSerializer.Deserialize<T>(line)!;
            list.Add(item);
        }

        return [.. list];
    }
}
