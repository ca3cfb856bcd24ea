using System.Collections;

namespace Skein.Training.CustomLoops;

/// <summary>Counts the batches of a pass by the loop's position, which a resume and a recovery restore.</summary>
internal sealed class BatchSequence<TBatch>(IEnumerable<TBatch> batches, LoopPosition position) : IBatchSequence<TBatch>
{
    public IEnumerable<(int Index, TBatch Item)> Index() => batches.Select(batch => ((int)position.Current.Index, batch));

    public IEnumerable<TResult> Select<TResult>(Func<TBatch, int, TResult> selector)
    {
        ArgumentNullException.ThrowIfNull(selector);
        return Index().Select(entry => selector(entry.Item, entry.Index));
    }

    public IEnumerable<TBatch> Take(int count)
    {
        if (count <= 0) yield break;
        foreach ((int index, TBatch batch) in Index())
        {
            if (index < count) yield return batch;
            if (index + 1 >= count) yield break;
        }
    }

    public IEnumerator<TBatch> GetEnumerator() => batches.GetEnumerator();

    IEnumerator IEnumerable.GetEnumerator() => GetEnumerator();
}
