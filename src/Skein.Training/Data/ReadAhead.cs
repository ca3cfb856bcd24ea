using Skein.Collectives.Primitives;

namespace Skein.Training.Data;

/// <summary>
/// Reads the samples of steps to come on other threads, so that a step finds its own there as long as the processor has time for it.
/// </summary>
internal static class ReadAhead
{
    public const int DefaultDepth = 2;

    /// <summary>Returns the number of steps to prefetch.</summary>
    /// <param name="data">The dataset.</param>
    /// <param name="stepsAhead">The trainer's setting; null if the program has not set it.</param>
    public static int ChooseDepth<TBatch>(Dataset<TBatch> data, int? stepsAhead)
    {
        if (data.IsInMemory) return 0;
        // TorchSharp makes one batch at a time, so a loader's collate function may reuse a buffer, or its dataset share an open file.
        bool isOfLoader = data.LoaderBatchSize is not null;
        return stepsAhead ?? (isOfLoader ? 0 : DefaultDepth);
    }

    /// <summary>
    /// The same steps, of which so many as <paramref name="depth"/> are being read while one is used. Each is disposed when the next is
    /// asked for. If <paramref name="watch"/> finds that reading draws random numbers, each step is read just before it is used.
    /// </summary>
    public static IEnumerable<SharedSamples<TBatch>> Of<TBatch>(
        IEnumerable<SharedSamples<TBatch>> steps, int depth, GeneratorWatch? watch = null)
    {
        var underWay = new Queue<SharedSamples<TBatch>>();
        using IEnumerator<SharedSamples<TBatch>> rest = steps.GetEnumerator();
        try
        {
            while (true)
            {
                while (underWay.Count <= (watch?.Draws == true ? 0 : depth) && rest.MoveNext())
                {
                    SharedSamples<TBatch> next = rest.Current;
                    if (depth > 0 && watch is not null) watch.BeginReading(next);
                    else if (depth > 0) next.BeginReading();
                    if (underWay.Count > 0) underWay.Last().Next = next;
                    underWay.Enqueue(next);
                }

                if (!underWay.TryPeek(out SharedSamples<TBatch>? first)) yield break;
                first.Reading.Block();
                yield return first;
                underWay.Dequeue().Dispose();
            }
        }
        finally
        {
            // The data may be changed or disposed after an epoch.
            foreach (SharedSamples<TBatch> step in underWay)
            {
                step.Reading.ContinueWith(static _ => { }, TaskScheduler.Default).Block();
                step.Dispose();
            }
        }
    }
}
