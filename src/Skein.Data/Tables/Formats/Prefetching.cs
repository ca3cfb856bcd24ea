namespace Skein.Data.Tables.Formats;

/// <summary>Overlaps the reading of a batch with the work on the one before.</summary>
internal static class Prefetching
{
    /// <summary>Produces each item on another thread while the caller has the last one, which must stay valid.</summary>
    /// <remarks>An error is thrown at its place in the sequence. Disposing the enumerator stops the prefetching.</remarks>
    public static IEnumerable<T> Prefetch<T>(this IEnumerable<T> source)
    {
        using IEnumerator<T> items = source.GetEnumerator();
        Task work = Task.CompletedTask;
        try
        {
            // Whichever thread asks first does the work, so a busy thread pool delays nothing.
            for (Lazy<bool> next = new(items.MoveNext); next.Value;)
            {
                T item = items.Current;
                Lazy<bool> started = next = new(items.MoveNext);
                work = Task.Run(() => started.Value);
                yield return item;
            }
        }
        finally
        {
            Task.WaitAny(work);
        }
    }
}
