using System.Runtime.ExceptionServices;
using Skein.Collectives.Primitives;
using Skein.Data.Tables.Records;

namespace Skein.Jobs.Records.Mapping;

/// <summary>An asynchronous call has failed, possibly before its turn. The message is the place of its row.</summary>
internal sealed class EarlyFailureException(string place, Exception cause) : Exception(place, cause);

/// <summary>The calls of an asynchronous function for one part. They start ahead of their turn, and are returned in order.</summary>
/// <remarks>
/// Calls overlap only within one part, so a table of few rows needs more workers for more concurrency. When the map fails or is cancelled,
/// the calls' token is cancelled, and the map waits up to a second for them.
/// </remarks>
internal sealed class RowCalls<TRow, TResult>(
    IEnumerable<MapBatch> batches, Func<TRow, CancellationToken, Task<IEnumerable<TResult>>> function, RecordReader<TRow> reader,
    int limit, CancellationToken token) : IDisposable
{
    // A function that ignores its token must not hold up a failure or a cancellation.
    private const int StopMilliseconds = 1000;

    private readonly CancellationTokenSource stopping = CancellationTokenSource.CreateLinkedTokenSource(token);
    private readonly Queue<Task<IEnumerable<TResult>>> started = [];
    private readonly IEnumerator<MapBatch> unread = batches.GetEnumerator();
    private readonly Queue<MapBatch> prefetched = [];
    private readonly TaskCompletionSource<EarlyFailureException> firstFailure = new();
    private ExceptionDispatchInfo? readFailure;

    // The rows at the end of the last batch that was read.
    private int unstartedRows;

    /// <summary>Returns the part's batches. Later ones may already have been read, so the cells of their members are invalid.</summary>
    public IEnumerable<MapBatch> ReadBatches()
    {
        while (prefetched.Count > 0 || TryPrefetch()) yield return prefetched.Dequeue();
        readFailure?.Throw();
    }

    /// <summary>Blocks until the next row's call ends. It must be called once for each row of each batch.</summary>
    public IEnumerable<TResult> AwaitNext()
    {
        while (started.Count < limit && (unstartedRows > 0 || TryPrefetch()))
        {
            token.ThrowIfCancellationRequested();
            if (unstartedRows == 0) continue;
            MapBatch batch = unread.Current;
            started.Enqueue(CallAsync(batch, batch.Rows.RowCount - unstartedRows));
            unstartedRows--;
        }

        _ = Task.WaitAny([started.Peek(), firstFailure.Task], token);
        token.ThrowIfCancellationRequested();
        if (firstFailure.Task.IsCompleted) throw firstFailure.Task.Block();
        return started.Dequeue().Block();
    }

    /// <summary>Cancels the calls that are still running, and waits for them.</summary>
    public void Dispose()
    {
        if (started.Count > 0)
        {
            stopping.Cancel();
            Task all = Task.WhenAll(started);
            _ = Task.WaitAny([all], StopMilliseconds, CancellationToken.None);
            // Only the first failure is reported, so the others count as observed.
            _ = all.Exception;
        }

        stopping.Dispose();
        unread.Dispose();
    }

    private bool TryPrefetch()
    {
        try
        {
            if (readFailure is not null || !unread.MoveNext()) return false;
        }
        catch (Exception error)
        {
            // Thrown here, it would count as a failure of the function in an earlier row.
            readFailure = ExceptionDispatchInfo.Capture(error);
            return false;
        }

        prefetched.Enqueue(unread.Current);
        unstartedRows = unread.Current.Rows.RowCount;
        return true;
    }

    // The task holds any error of reading the row, which is then reported in the row's turn.
    private async Task<IEnumerable<TResult>> CallAsync(MapBatch batch, int row)
    {
        TRow record = reader.Create(batch.Cells, row);
        try
        {
            return await function(record, stopping.Token);
        }
        catch (Exception error)
        {
            firstFailure.TrySetResult(new(batch.Rows.Locate(row), error));
            throw;
        }
    }
}
