using System.Runtime.CompilerServices;
using System.Text.Json;
using Skein.Core.Numerics;

namespace Skein.Data.Storage;

/// <summary>Sends the columns of some rows to the rows' owners, and results back. All of its calls are collective.</summary>
internal sealed class Route
{
    // Balances the ranges within a few percent.
    private const int SampledKeysPerRank = 1024;

    private readonly ReadingGroup group;
    private readonly int[] owners, sent;
    private int[] received = [];

    /// <param name="group">The ranks.</param>
    /// <param name="owners">The rank that gets each of this rank's rows.</param>
    public Route(ReadingGroup group, int[] owners)
    {
        (this.group, this.owners, sent) = (group, owners, new int[group.Size]);
        foreach (int owner in owners) sent[owner]++;
    }

    /// <summary>Gives each rank a range of distinct keys, and higher ranks the higher ones. The rows arrive unsorted.</summary>
    public static Route ByRange<T>(ReadingGroup group, T[] keys)
        where T : unmanaged, IComparable<T>
    {
        long[] starts = group.Starts(keys.Length);
        if (group.Size == 1 || starts[^1] == 0) return new(group, new int[keys.Length]);
        ulong oneIn = (ulong)Math.Max(1, starts[^1] / SampledKeysPerRank / group.Size);
        T[] sample = group.Concat(keys.Where((_, row) => SplitMix64.Hash((ulong)(starts[group.Rank] + row)) % oneIn == 0).ToArray());
        Array.Sort(sample);
        T[] cuts = [.. Enumerable.Range(1, group.Size - 1).Select(rank => sample[(long)sample.Length * rank / group.Size])];
        return new(group, Array.ConvertAll(keys, key => cuts.AsSpan().BinarySearch(key) is var at && at < 0 ? ~at : at + 1));
    }

    /// <summary>Returns the route of lists with the given lengths, one for each row, that are stored one after another.</summary>
    public Route Repeat(int[] lengths) => new(group, [.. owners.SelectMany((owner, row) => Enumerable.Repeat(owner, lengths[row]))]);

    /// <summary>Returns the values of the rows that this rank owns, in the order of their senders. It may be the same array.</summary>
    public T[] Send<T>(T[] values)
        where T : unmanaged => group.Size == 1 ? values : Join(group.Exchange(Divide(values)));

    /// <inheritdoc cref="Send{T}"/>
    public string[] Send(string[] texts)
    {
        if (group.Size == 1) return texts;
        byte[][] parts = group.Exchange(Array.ConvertAll(Divide(texts), static part => JsonSerializer.SerializeToUtf8Bytes(part)));
        return Join(Array.ConvertAll(parts, static json => JsonSerializer.Deserialize<string[]>(json)!));
    }

    /// <summary>Takes a result for each row that has arrived, and returns one for each row that was sent.</summary>
    public T[] Return<T>(T[] results)
        where T : unmanaged
    {
        if (group.Size == 1) return results;
        int end = 0;
        T[][] parts = group.Exchange(Array.ConvertAll(received, count => results[end..(end += count)]));
        var next = new int[group.Size];
        return Array.ConvertAll(owners, owner => parts[owner][next[owner]++]);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private T[][] Divide<T>(T[] values)
    {
        T[][] parts = Array.ConvertAll(sent, static count => GC.AllocateUninitializedArray<T>(count));
        var next = new int[parts.Length];
        for (int row = 0; row < values.Length; row++) parts[owners[row]][next[owners[row]]++] = values[row];
        return parts;
    }

    private T[] Join<T>(T[][] parts)
    {
        received = Array.ConvertAll(parts, static part => part.Length);
        T[] all = GC.AllocateUninitializedArray<T>(received.Sum());
        for (int rank = 0, at = 0; rank < parts.Length; at += received[rank++]) parts[rank].CopyTo(all, at);
        return all;
    }
}
