using Skein.Data.Records;

namespace Skein.Jobs;

/// <summary>The calls of an asynchronous function for one part. They start ahead of their turn, and are returned in order.</summary>
internal sealed class RowCalls<TRow, TResult>(
    Func<TRow, CancellationToken, Task<IEnumerable<TResult>>> function, RecordReader<TRow> reader, int limit, CancellationToken token)
    : IDisposable
{
    // A function that ignores its token must not hold up a failure or a cancellation.
    private const int StopMilliseconds = 1000;

    private readonly CancellationTokenSource stopping = CancellationTokenSource.CreateLinkedTokenSource(token);
    private readonly Queue<Task<IEnumerable<TResult>>> started = [];

    /// <summary>Blocks until a row's call ends. It must be called once for each row of a batch, in order.</summary>
    public IEnumerable<TResult> Await(MapBatch batch, int row)
    {
        while (started.Count < limit && row + started.Count < batch.Rows.RowCount)
        {
            token.ThrowIfCancellationRequested();
            started.Enqueue(CallAsync(batch, row + started.Count));
        }

        _ = Task.WaitAny([started.Peek()], token);
        return started.Dequeue().GetAwaiter().GetResult();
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
    }

    // The task holds any error of reading the row, which is then reported in the row's turn.
    private async Task<IEnumerable<TResult>> CallAsync(MapBatch batch, int row) =>
        await function(reader.Create(batch.Cells, row), stopping.Token);
}
