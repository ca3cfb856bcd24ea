namespace Skein.Training;

/// <summary>
/// This rank's parts of the batches of a <see cref="DistributedLoop"/>. A resumed job starts in the middle of them, where LINQ would count
/// from 0 again. These methods take the place of LINQ's, and count from the first batch of the pass.
/// </summary>
/// <typeparam name="TBatch">The type of a batch.</typeparam>
public interface IBatchSequence<TBatch> : IEnumerable<TBatch>
{
    /// <summary>Enumerates each batch with its index in the pass.</summary>
    IEnumerable<(int Index, TBatch Item)> Index();

    /// <summary>Enumerates a function of each batch and its index in the pass.</summary>
    /// <typeparam name="TResult">The function's result.</typeparam>
    /// <param name="selector">The function.</param>
    IEnumerable<TResult> Select<TResult>(Func<TBatch, int, TResult> selector);

    /// <summary>Enumerates the first batches of the pass.</summary>
    /// <param name="count">The number of batches.</param>
    IEnumerable<TBatch> Take(int count);
}
