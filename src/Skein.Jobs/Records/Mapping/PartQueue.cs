namespace Skein.Jobs.Records.Mapping;

/// <summary>
/// Hands out the numbers of parts. A taker gets consecutive ones, which are cheapest to read, and then the second half of the longest
/// run that another taker has left. The same calls give the same answers on every rank. Thread-safe.
/// </summary>
internal sealed class PartQueue(int takers)
{
    private readonly SortedSet<int> free = [];
    private readonly int?[] next = new int?[takers];
    private bool isClosed;

    public void Add(IEnumerable<int> parts)
    {
        lock (free)
        {
            free.UnionWith(parts);
            Monitor.PulseAll(free);
        }
    }

    /// <summary>Declares that no more parts will be added.</summary>
    public void Close(bool dropsParts = false)
    {
        lock (free)
        {
            isClosed = true;
            if (dropsParts) free.Clear();
            Monitor.PulseAll(free);
        }
    }

    /// <summary>Waits for a part. Returns null once the queue is closed and empty.</summary>
    public int? Take(int taker)
    {
        lock (free)
        {
            while (free.Count == 0 && !isClosed) Monitor.Wait(free);
            if (free.Count == 0) return null;
            int part = next[taker] is { } following && free.Contains(following) ? following : ChooseStart();
            free.Remove(part);
            next[taker] = part + 1;
            return part;
        }
    }

    private int ChooseStart()
    {
        (int Start, int Length) longest = default;
        (int Start, int Length) run = default;
        foreach (int part in free)
        {
            run = part == run.Start + run.Length ? (run.Start, run.Length + 1) : (part, 1);
            if (run.Length > longest.Length) longest = run;
        }

        bool isClaimed = Array.IndexOf(next, longest.Start) >= 0;
        return isClaimed ? longest.Start + (longest.Length / 2) : longest.Start;
    }
}
