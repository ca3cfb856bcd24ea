using System.ComponentModel;
using System.Runtime.InteropServices;

namespace Skein.Data;

/// <summary>
/// The processes that prepare or score the same data together, each doing a share of the work. All must make the same calls in the same
/// order. The result is that of one process alone.
/// </summary>
/// <param name="rank">This process's index, from 0.</param>
/// <param name="size">The number of processes.</param>
[EditorBrowsable(EditorBrowsableState.Never)]
public abstract class ReadingGroup(int rank, int size)
{
    /// <summary>A process that does all the work itself.</summary>
    public static ReadingGroup Alone { get; } = new OneProcess();

    /// <summary>The number of processes.</summary>
    public int Size => size;

    /// <summary>Returns every process's value in rank order. Values are serializable as JSON.</summary>
    public abstract T[] AllGather<T>(T value);

    /// <summary>Returns the values of all processes in rank order. Statistics merge through this.</summary>
    internal T[] Concat<T>(params T[] own)
        where T : unmanaged =>
        size == 1 ? own : [.. MemoryMarshal.Cast<byte, T>(ConcatBytes(MemoryMarshal.AsBytes(own.AsSpan())))];

    /// <summary>Replaces each value by its sum over all processes.</summary>
    internal void Sum(double[] values)
    {
        double[] all = [.. Concat(values)];
        Array.Clear(values);
        for (int at = 0; at < all.Length; at++) values[at % values.Length] += all[at];
    }

    internal virtual byte[] ConcatBytes(ReadOnlySpan<byte> own) => [.. AllGather(own.ToArray()).SelectMany(static bytes => bytes)];

    /// <summary>Returns this process's share of the items: consecutive, in rank order, and possibly empty.</summary>
    internal T[] ShareOf<T>(T[] items) => items[(int)((long)items.Length * rank / size)..(int)((long)items.Length * (rank + 1) / size)];

    /// <summary>Runs this process's work, and returns the results of all. If any finds bad data, all throw its error.</summary>
    internal T[] Run<T>(Func<T> work)
    {
        if (size == 1) return [work()];
        Outcome<T> own;
        try
        {
            own = new(work(), null);
        }
        catch (InvalidDataException error)
        {
            own = new(default, error.Message);
        }

        Outcome<T>[] all = AllGather(own);
        return all.Select(static outcome => outcome.Error).OfType<string>().FirstOrDefault() is { } message
            ? throw new InvalidDataException(message)
            : Array.ConvertAll(all, static outcome => outcome.Result!);
    }

    /// <summary>Throws unless all processes describe their data alike.</summary>
    internal void CheckSame(string name, string description)
    {
        string[] all = AllGather(description);
        if (Array.FindIndex(all, other => other != all[0]) is >= 0 and var other)
        {
            throw new InvalidDataException(
                $"{name} has {all[0]} on rank 0, but {all[other]} on rank {other}: give every host the same data");
        }
    }

    private sealed record Outcome<T>(T? Result, string? Error);

    private sealed class OneProcess() : ReadingGroup(0, 1)
    {
        public override T[] AllGather<T>(T value) => [value];
    }
}
