namespace Skein.Collectives.Connections;

/// <summary>
/// A listener's connections that have not authenticated yet. A newcomer never waits, since strangers could then hold the job up: it
/// displaces the oldest. All ranks of a large job arrive at once, so a displaced connection may still finish within
/// <see cref="Grace"/> of its arrival, if the process has descriptors to spare. Thread-safe.
/// </summary>
/// <remarks>
/// A port has 128 handshakes in progress, and up to 4,096 displaced ones. A dropped client of the job tries again. The launcher retries a
/// failed DNS lookup of <c>--rendezvous</c> for 45 seconds, or longer with <c>--wait-for-nodes</c>.
/// </remarks>
/// <param name="descriptorLimit">The most files and sockets that this process may hold open.</param>
/// <param name="clock">Measures the grace.</param>
internal sealed class PendingHandshakes(int descriptorLimit, TimeProvider clock) : IDisposable
{
    public static readonly TimeSpan Grace = TimeSpan.FromSeconds(5);

    private const int DescriptorsOfJob = 1024;

    private static int countInProcess;

    // A third, since a process may listen both as a store and as a rank.
    private readonly int maxDisplaced = Math.Clamp((descriptorLimit - DescriptorsOfJob) / 3, 0, 4096);
    private readonly LinkedList<Entry> newest = new();
    private readonly LinkedList<Entry> displaced = new();
    private readonly object gate = new();

    /// <summary>The connections of all listeners of this process.</summary>
    public static int CountInProcess => Volatile.Read(ref countInProcess);

    /// <summary>Takes a connection, and closes it if it has to make room before <see cref="Release"/>.</summary>
    public LinkedListNode<Entry> Admit(Socket client)
    {
        Interlocked.Increment(ref countInProcess);
        lock (gate)
        {
            if ((displaced.First ?? newest.First) is { } oldest && FileDescriptors.AreScarce()) Drop(oldest);
            if (newest.Count == AuthenticatedListener.MaximumUnauthenticated) Displace(newest.First!);
            if (displaced.Count > maxDisplaced) Drop(displaced.First!);
            return newest.AddLast(new Entry(client, clock.GetTimestamp()));
        }
    }

    /// <returns>False when the connection was dropped in the meantime.</returns>
    public bool Release(LinkedListNode<Entry> place)
    {
        lock (gate)
        {
            if (place.List is null) return false;
            place.List.Remove(place);
            place.Value.Expiry?.Dispose();
            Interlocked.Decrement(ref countInProcess);
            return true;
        }
    }

    /// <summary>Closes a connection, unless it has been released.</summary>
    public void Drop(LinkedListNode<Entry> place)
    {
        lock (gate)
        {
            if (place.List is not null) place.Value.Socket.Dispose();
            Release(place);
        }
    }

    public void Dispose()
    {
        lock (gate)
        {
            while ((displaced.First ?? newest.First) is { } place) Drop(place);
        }
    }

    private void Displace(LinkedListNode<Entry> place)
    {
        newest.Remove(place);
        displaced.AddLast(place);
        TimeSpan left = Grace - clock.GetElapsedTime(place.Value.Arrival);
        if (left <= TimeSpan.Zero) Drop(place);
        else place.Value.Expiry = clock.CreateTimer(_ => Drop(place), null, left, Timeout.InfiniteTimeSpan);
    }

    internal sealed record Entry(Socket Socket, long Arrival)
    {
        public ITimer? Expiry { get; set; }
    }
}
