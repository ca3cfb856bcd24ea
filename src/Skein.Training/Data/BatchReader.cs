using Skein.Collectives;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Data;

/// <summary>A batch of a stream, with what was made for it.</summary>
internal sealed record ReadBatch<TBatch>(TBatch Batch, int Size, IReadOnlyList<IDisposable> Made) : IDisposable
{
    public void Dispose()
    {
        foreach (IDisposable tensor in Made) tensor.Dispose();
    }
}

/// <summary>Reads the batches of a stream on other threads, one at a time, some of them before they are asked for.</summary>
internal sealed class BatchReader<TBatch>(IterableDataset<TBatch> stream, int ahead, CancellationToken cancellationToken) : IDisposable
{
    private readonly Queue<Task<ReadBatch<TBatch>?>> underWay = [];
    private IAsyncEnumerator<TBatch>? source;
    private Task latest = Task.CompletedTask;
    private bool hasEnded;

    /// <summary>Gives the next batch; null when the stream has ended, or the training is cancelled.</summary>
    public ReadBatch<TBatch>? Next()
    {
        while (underWay.Count <= ahead)
        {
            Task<ReadBatch<TBatch>?> reading = latest.ContinueWith(_ => Read(), TaskScheduler.Default);
            underWay.Enqueue(reading);
            latest = reading;
        }

        return underWay.Dequeue().Block();
    }

    /// <summary>Goes back to the beginning of a stream that has ended.</summary>
    public void Restart()
    {
        foreach (Task<ReadBatch<TBatch>?> reading in underWay) reading.Block();
        underWay.Clear();
        hasEnded = false;
    }

    public void Dispose()
    {
        foreach (Task<ReadBatch<TBatch>?> reading in underWay)
        {
            reading.ContinueWith(static done => done.IsCompletedSuccessfully ? done.Result : null, TaskScheduler.Default)
                .Block()?.Dispose();
        }

        source?.DisposeAsync().AsTask().Block();
    }

    private ReadBatch<TBatch>? Read()
    {
        if (hasEnded || cancellationToken.IsCancellationRequested) return null;
        source ??= stream.Open(cancellationToken);
        using DisposeScope scope = NewDisposeScope();
        try
        {
            if (source.MoveNextAsync().AsTask().Block())
            {
                TBatch batch = source.Current;
                int size = stream.SizeOf(batch);
                IReadOnlyList<IDisposable> made = scope.DisposablesView;
                scope.Detach(made);
                return new ReadBatch<TBatch>(batch, size, made);
            }
        }
        catch (OperationCanceledException) when (cancellationToken.IsCancellationRequested)
        {
            // All ranks stop before the next step.
        }

        source.DisposeAsync().AsTask().Block();
        (source, hasEnded) = (null, true);
        return null;
    }
}
