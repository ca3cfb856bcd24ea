namespace Skein.Training.Data;

/// <summary>Specifies how an epoch ends when the ranks' streams have different lengths.</summary>
public enum UnevenEnds
{
    /// <summary>
    /// Ranks whose stream has ended keep joining the collectives without samples until all have ended. Every batch is used once.
    /// </summary>
    Join,

    /// <summary>The epoch ends on all ranks when the first stream ends; remaining batches are dropped.</summary>
    Drop,

    /// <summary>Shorter streams restart until every stream has ended at least once.</summary>
    Repeat,
}

/// <summary>
/// A streaming dataset that yields batches sequentially, for example from a queue, a database or large files. Each rank supplies its own
/// disjoint stream, except that ranks holding parts of one model replica supply the same.
/// </summary>
/// <remarks>
/// Batches are prefetched one at a time on background threads. Tensors created while the stream produces a batch are disposed after that
/// batch's step; the stream itself must dispose tensors created earlier or after an <c>await</c>.
/// </remarks>
/// <typeparam name="TBatch">The batch type, which is passed to the loss function.</typeparam>
public sealed class IterableDataset<TBatch>
{
    private readonly IAsyncEnumerable<TBatch> batches;

    /// <summary>Creates a dataset from a stream of batches, which is enumerated once per epoch.</summary>
    /// <param name="batches">The stream. Its enumerator is cancelled when training is cancelled.</param>
    /// <param name="sizeOf">
    /// Returns the number of samples in a batch, 1 or more; used to weight the batch's mean loss against other ranks.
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

    /// <summary>How an epoch ends when ranks have different numbers of batches. Must be the same on every rank.</summary>
    public UnevenEnds Ends { get; init; } = UnevenEnds.Join;

    /// <summary>
    /// Declares that batch i of one fixed sequence goes to rank i % world size, which resuming mid-epoch with another world size requires.
    /// By default the trainer verifies this by a checksum of the batches' tensors, and refuses to resume if it differs, or with the same
    /// world size warns; set this for batches that are randomly augmented. Must be the same on every rank.
    /// </summary>
    /// <remarks>The checksum covers the batches' sizes, and their tensors: alone, or in tuples, arrays or dictionaries.</remarks>
    public bool IsRoundRobin { get; init; }

    /// <summary>
    /// Declares that the stream cannot replay, because reading consumes its batches, as in a <c>Channel</c> or a message queue. A resumed
    /// fit then skips nothing, on any number of ranks. Such a stream is not prefetched, so that a fit that stops has trained on every batch
    /// that it took. Default false. Must be the same on every rank.
    /// </summary>
    /// <remarks>
    /// A batch is taken but not trained on in two cases: <c>UnevenEnds.Drop</c> discards it, or under ZeRO stage 3, it belongs to a first
    /// step in which some rank had no batch.
    /// </remarks>
    public bool IsLive { get; init; }

    internal Func<TBatch, int> SizeOf { get; }

    internal IAsyncEnumerator<TBatch> Open(CancellationToken cancellationToken) => batches.GetAsyncEnumerator(cancellationToken);
}
