using Skein.Collectives.Primitives;
using Skein.Core.Numerics;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Data;

/// <summary>A batch of a stream, with what was made for it.</summary>
internal sealed record ReadBatch<TBatch>(TBatch Batch, int Size, uint Checksum, IReadOnlyList<IDisposable> Made) : IDisposable
{
    /// <summary>Returns whether the batch is known to be as it was read. The loss or the stream may have changed or disposed it.</summary>
    public bool IsUnchanged() => BatchReader<TBatch>.ListTensors(Batch).Any() && BatchReader<TBatch>.ChecksumOf(Batch, Size) == Checksum;

    public void Dispose()
    {
        foreach (IDisposable tensor in Made) tensor.Dispose();
    }
}

/// <summary>Reads the batches of a stream on other threads, one at a time, some of them before they are asked for.</summary>
internal sealed class BatchReader<TBatch>(IterableDataset<TBatch> stream, int ahead, CancellationToken cancellationToken) : IDisposable
{
    // Enough to tell batches apart, at a cost that does not grow with their size.
    private const int ChecksumElements = 1024;

    private readonly Queue<Task<ReadBatch<TBatch>?>> underWay = [];
    private IAsyncEnumerator<TBatch>? source;
    private Task latest = Task.CompletedTask;
    private ReadBatch<TBatch>? returned;
    private bool hasEnded;

    /// <summary>Returns the next batches; fewer if the stream ends, or training is cancelled.</summary>
    public List<ReadBatch<TBatch>> Take(int count)
    {
        var batches = new List<ReadBatch<TBatch>>(count);
        while (batches.Count < count && Next() is { } next) batches.Add(next);
        return batches;
    }

    /// <summary>Makes the batch that was just taken the next one again.</summary>
    public void PutBack(ReadBatch<TBatch> batch) => returned = batch;

    /// <summary>Gives the next batch; null when the stream has ended, or the training is cancelled.</summary>
    private ReadBatch<TBatch>? Next()
    {
        if (Interlocked.Exchange(ref returned, null) is { } again) return again;
        while (underWay.Count <= ahead)
        {
            Task<ReadBatch<TBatch>?> reading = latest.ContinueWith(
                _ =>
                {
                    using var alone = IntraOpThreads.Use(1);
                    return Read();
                },
                TaskScheduler.Default);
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

        returned?.Dispose();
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
                return new ReadBatch<TBatch>(batch, size, ChecksumOf(batch, size), made);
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

    /// <summary>Lists a batch's tensors, except those in the fields of a custom type.</summary>
    public static IEnumerable<Tensor> ListTensors(TBatch batch) => batch is IEnumerable<KeyValuePair<string, Tensor>> named
        ? named.Select(static entry => entry.Value)
        : ModuleCalls.TensorsOf(batch);

    public static uint ChecksumOf(TBatch batch, int size)
    {
        using DisposeScope scope = NewDisposeScope();
        IEnumerable<Tensor> tensors = ListTensors(batch);
        uint checksum = (uint)size;
        foreach (Tensor values in tensors.Where(static values => !values.IsInvalid && !values.is_sparse && values.numel() > 0))
        {
            Tensor some = values.detach().reshape(-1).slice(0, 0, values.numel(), 1 + (values.numel() / ChecksumElements));
            checksum = Crc32C.Of(some.cpu().contiguous().bytes, checksum);
        }

        // A CRC is linear, so the sums of different sets of similar batches would often be equal.
        return (uint)Fingerprint.Of(BitConverter.GetBytes(checksum));
    }
}
