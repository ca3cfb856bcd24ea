using Skein.Training.Checkpointing;

namespace Skein.Training.Data;

/// <summary>
/// The samples that asynchronous workers have trained beyond a checkpoint's position, which a resumed fit skips. They are places in the
/// epochs' orders, so they do not depend on the number of workers. Not thread-safe.
/// </summary>
internal sealed class TrainedRanges
{
    // Each epoch's sorted bounds: the start of a range, its end, the start of the next one, and so on.
    private readonly SortedDictionary<int, List<int>> epochs = [];
    private int epochLength;

    /// <summary>Returns the number of samples in a state's ranges.</summary>
    public static long CountSamples(TrainingState saved) =>
        saved.Numbers(StateKinds.TrainedRanges).Skip(1).Chunk(3).Sum(static range => range is [_, long start, long end] ? end - start : 0);

    /// <summary>Forgets the ranges if the data now has another length, and thus another order.</summary>
    public void Expect(int length)
    {
        if (length != epochLength) epochs.Clear();
        epochLength = length;
    }

    public bool Covers(int epoch, SampleRange range)
    {
        if (!epochs.TryGetValue(epoch, out List<int>? bounds)) return false;
        int before = CountUpTo(bounds, range.Start);
        return int.IsOddInteger(before) && range.Start + range.Count <= bounds[before];
    }

    /// <summary>Adds a range, and merges it with those that it touches.</summary>
    public void Add(int epoch, int start, int end)
    {
        if (start >= end) return;
        if (!epochs.TryGetValue(epoch, out List<int>? bounds)) epochs[epoch] = bounds = [];
        int first = CountUpTo(bounds, start - 1);
        int last = CountUpTo(bounds, end);
        bounds.RemoveRange(first, last - first);
        if (int.IsEvenInteger(last)) bounds.Insert(first, end);
        if (int.IsEvenInteger(first)) bounds.Insert(first, start);
    }

    public void Forget(int epoch) => epochs.Remove(epoch);

    /// <summary>Returns the epoch's length, followed by the epoch, start and end of each range; nothing without a range.</summary>
    public IEnumerable<StateTensor> State()
    {
        if (epochs.Count == 0) return [];
        List<long> numbers = [epochLength];
        foreach ((int epoch, List<int> bounds) in epochs)
        {
            foreach (int[] range in bounds.Chunk(2)) numbers.AddRange(epoch, range[0], range[1]);
        }

        return [StateTensor.OfNumbers(StateKinds.TrainedRanges, [.. numbers])];
    }

    public void Restore(TrainingState saved)
    {
        epochs.Clear();
        long[] numbers = saved.Numbers(StateKinds.TrainedRanges);
        epochLength = (int)numbers.FirstOrDefault();
        for (int at = 1; at + 2 < numbers.Length; at += 3) Add((int)numbers[at], (int)numbers[at + 1], (int)numbers[at + 2]);
    }

    private static int CountUpTo(List<int> bounds, int place)
    {
        int index = bounds.BinarySearch(place);
        return index >= 0 ? index + 1 : ~index;
    }
}
