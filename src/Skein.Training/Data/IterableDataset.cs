namespace Skein.Training.Data;

/// <summary>The rules for an epoch in which the streams of some ranks end before those of others.</summary>
public enum UnevenEnds
{
    /// <summary>Ranks whose stream has ended take part without samples, until all have ended. Every batch is used once.</summary>
    Join,

    /// <summary>The epoch ends for all with the first stream that does. What the others have left is not used.</summary>
    Drop,

    /// <summary>Streams that have ended begin again, until all have ended once.</summary>
    Repeat,
}

/// <summary>
/// Batches that come one after the other, as from a queue, a database or files too large to go through in another order. Each rank brings a
/// stream of its own: what one gives should not come from another too. Ranks that hold parts of one copy of a model bring the same.
/// </summary>
/// <remarks>
/// Batches are read on other threads, one at a time, before they are needed. Tensors that are made while the next one is asked for are
/// freed after its step; what was there before, or is made after something was awaited, stays the stream's to free.
/// </remarks>
/// <typeparam name="TBatch">Some samples at once.</typeparam>
public sealed class IterableDataset<TBatch>
{
    private readonly IAsyncEnumerable<TBatch> batches;

    /// <summary>A stream of these batches, which are gone through once in each epoch.</summary>
    /// <param name="batches">Told when the training is cancelled.</param>
    /// <param name="sizeOf">
    /// Tells the number of samples in a batch, 1 or more: what its mean loss counts beside those of other ranks.
    /// </param>
    public IterableDataset(IAsyncEnumerable<TBatch> batches, Func<TBatch, int> sizeOf)
    {
        ArgumentNullException.ThrowIfNull(batches);
        ArgumentNullException.ThrowIfNull(sizeOf);
        this.batches = batches;
        SizeOf = batches => sizeOf(batches) is > 0 and int size
            ? size
            : throw new InvalidOperationException(
                $"the size function returned {sizeOf(batches)} for a batch of the stream: it must return the number of samples, at least "
                + "1");
    }

    /// <inheritdoc cref="IterableDataset{TBatch}(IAsyncEnumerable{TBatch}, Func{TBatch, int})"/>
    public IterableDataset(IEnumerable<TBatch> batches, Func<TBatch, int> sizeOf)
        : this((batches ?? throw new ArgumentNullException(nameof(batches))).ToAsyncEnumerable(), sizeOf) { }

    /// <summary>The rule when ranks have unequally many batches. The same on every rank.</summary>
    public UnevenEnds Ends { get; init; } = UnevenEnds.Join;

    internal Func<TBatch, int> SizeOf { get; }

    internal IAsyncEnumerator<TBatch> Open(CancellationToken cancellationToken) => batches.GetAsyncEnumerator(cancellationToken);
}
