using System.Numerics;
using System.Runtime.InteropServices;

namespace Skein.Data.Storage;

/// <summary>
/// The processes that prepare or score the same data together, each doing a share of the work. All must make the same calls in the same
/// order. The result is that of one process alone.
/// </summary>
/// <param name="rank">This process's index, from 0.</param>
/// <param name="size">The number of processes.</param>
internal abstract class ReadingGroup(int rank, int size)
{
    /// <summary>A process that does all the work itself.</summary>
    public static ReadingGroup Alone { get; } = new OneProcess();

    /// <summary>The number of processes.</summary>
    public int Size => size;

    internal int Rank => rank;

    /// <summary>This process's place among those of its host, if each host has its own files. A host's ranks are consecutive.</summary>
    internal (int Rank, int Count)? Host { get; init; }

    /// <summary>Whether the data is the union of the hosts' own files.</summary>
    internal bool HasLocalData => Host is not null;

    /// <summary>This process's place among those that see the same files.</summary>
    internal (int Rank, int Count) Peers => Host ?? (rank, size);

    /// <summary>Returns every process's value in rank order. Values are serializable as JSON.</summary>
    public abstract T[] AllGather<T>(T value);

    /// <summary>Returns the values of all processes in rank order, at most 2 GiB in all. Statistics merge through this.</summary>
    internal T[] Concat<T>(params T[] own)
        where T : unmanaged =>
        size == 1 ? own : [.. MemoryMarshal.Cast<byte, T>(ConcatBytes(MemoryMarshal.AsBytes(own.AsSpan())))];

    /// <summary>Returns the values of each process.</summary>
    internal virtual T[][] Gather<T>(T[] own)
        where T : unmanaged => size == 1 ? [own] : Cut<T>(Concat(own), Concat(own.Length));

    /// <summary>Replaces each value by its sum over all processes.</summary>
    internal void Sum(double[] values) => SumInOrder(values);

    /// <inheritdoc cref="Sum(double[])"/>
    internal virtual void Sum(long[] values) => SumInOrder(values);

    /// <summary>Returns the position of each process's first item among all, followed by the total.</summary>
    internal long[] Starts(long count)
    {
        long[] starts = [0, .. Concat(count)];
        for (int at = 1; at < starts.Length; at++) starts[at] += starts[at - 1];
        return starts;
    }

    /// <summary>Returns the sum of a count over all processes.</summary>
    internal long Total(long count) => Starts(count)[^1];

    /// <summary>Sends one array to each process, and returns the one from each.</summary>
    internal virtual T[][] Exchange<T>(T[][] toRank)
        where T : unmanaged => Array.ConvertAll(toRank, Gather)[rank];

    /// <summary>Returns the rank that handles a well-mixed hash. Higher ranks own higher hashes.</summary>
    internal int OwnerOf(ulong hash) => FindOwner(hash, size);

    /// <summary>Returns the same for a group of any size.</summary>
    internal static int FindOwner(ulong hash, int ranks) => (int)Math.BigMul(hash, (ulong)ranks, out _);

    internal virtual byte[] ConcatBytes(ReadOnlySpan<byte> own) => [.. AllGather(own.ToArray()).SelectMany(static bytes => bytes)];

    /// <summary>Returns this process's share of the items: consecutive, in rank order, and possibly empty.</summary>
    internal T[] ShareOf<T>(T[] items) => ShareOf(items, rank);

    /// <summary>Returns the share of every process.</summary>
    internal T[][] Shares<T>(T[] items) => [.. Enumerable.Range(0, size).Select(owner => ShareOf(items, owner))];

    /// <summary>Like <see cref="Together{T}"/>, but returns the results of all processes.</summary>
    internal T[] Run<T>(Func<T> work) => size == 1 ? [work()] : AllGather(Together(work));

    /// <summary>Runs work that makes no collective call. If any process finds bad data, all throw the first one's error.</summary>
    internal T Together<T>(Func<T> work)
    {
        if (size == 1) return work();
        T? result = default;
        Failure? failure = null;
        WaitForAll(() =>
        {
            try
            {
                result = work();
            }
            catch (Exception error) when (error is InvalidDataException or FileNotFoundException or UnauthorizedAccessException)
            {
                failure = new(error.Message, IsMissingFile: error is FileNotFoundException);
            }
        });
        Failure?[] failures = AllGather(failure);
        int first = Array.FindIndex(failures, static one => one is not null);
        if (first < 0) return result!;
        // The message reaches hosts that do have the files.
        bool namesRank = failures[first]!.IsMissingFile && failures.Contains(null);
        throw new InvalidDataException($"{(namesRank ? $"on rank {first}, " : "")}{failures[first]!.Message}");
    }

    /// <inheritdoc cref="Together{T}"/>
    internal void Together(Action work) => Together(() =>
    {
        work();
        return true;
    });

    /// <summary>Throws unless all processes describe their data alike.</summary>
    internal void CheckSame(string name, string description)
    {
        string[] all = AllGather(description);
        if (Array.FindIndex(all, other => other != all[0]) is >= 0 and var other)
        {
            throw new InvalidDataException(
                $"the hosts' data differ: {name} has {all[0]} on rank 0, but {all[other]} on rank {other}: give every host the same data");
        }
    }

    /// <summary>Runs work that may take much longer in one process than in the others.</summary>
    private protected virtual void WaitForAll(Action work) => work();

    private protected static T[][] Cut<T>(ReadOnlySpan<T> all, int[] lengths)
    {
        var parts = new T[lengths.Length][];
        for (int part = 0; part < parts.Length; all = all[lengths[part++]..]) parts[part] = all[..lengths[part]].ToArray();
        return parts;
    }

    private T[] ShareOf<T>(T[] items, long owner) => items[(int)(items.Length * owner / size)..(int)(items.Length * (owner + 1) / size)];

    private void SumInOrder<T>(T[] values)
        where T : unmanaged, INumber<T>
    {
        T[] all = [.. Concat(values)];
        Array.Clear(values);
        for (int at = 0; at < all.Length; at++) values[at % values.Length] += all[at];
    }

    private sealed record Failure(string Message, bool IsMissingFile);

    private sealed class OneProcess() : ReadingGroup(0, 1)
    {
        public override T[] AllGather<T>(T value) => [value];
    }
}
