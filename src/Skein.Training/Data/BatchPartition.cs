using System.Globalization;

namespace Skein.Training.Data;

/// <summary>The number of samples that each rank takes of a full global batch. Immutable.</summary>
internal sealed class BatchPartition
{
    private readonly int[] counts;
    private readonly int min;

    private BatchPartition(int[] counts, int min)
    {
        this.counts = counts;
        this.min = min;
        Total = counts.Sum();
        Largest = counts.Max();
    }

    /// <summary>The samples of each rank.</summary>
    public IReadOnlyList<int> Counts => counts;

    /// <summary>The size of a full global batch.</summary>
    public int Total { get; }

    public int Largest { get; }

    /// <summary>Returns the shares of <see cref="DistributedSampler"/>, from which all others derive.</summary>
    /// <param name="total">The size of a full global batch, at least <paramref name="ranks"/>.</param>
    /// <param name="ranks">The number of ranks.</param>
    /// <param name="min">The fewest samples that derived shares give a rank, unless an equal share has fewer.</param>
    public static BatchPartition CreateEqual(int total, int ranks, int min) =>
        new([.. Enumerable.Range(0, ranks).Select(rank => DistributedSampler.Split(total, ranks, rank).Count)], min);

    /// <summary>Returns the shares of a batch with which the last rank finishes soonest.</summary>
    /// <param name="costs">Each rank's time for one sample, above 0.</param>
    /// <param name="total">The size of the batch.</param>
    public BatchPartition FitTo(double[] costs, int total)
    {
        int fewest = Math.Min(min, total / counts.Length);
        double speed = costs.Sum(static cost => 1 / cost);
        int[] fitted = Array.ConvertAll(costs, cost => Math.Max(fewest, (int)(total / cost / speed)));
        IEnumerable<int> ranks = Enumerable.Range(0, counts.Length);
        for (int sum = fitted.Sum(); sum < total; sum++) fitted[ranks.MinBy(rank => (fitted[rank] + 1) * costs[rank])]++;
        for (int sum = fitted.Sum(); sum > total; sum--)
        {
            fitted[ranks.Where(rank => fitted[rank] > fewest).MaxBy(rank => fitted[rank] * costs[rank])]--;
        }

        return new BatchPartition(fitted, min);
    }

    /// <summary>Returns the same proportions for a batch of another size, such as an epoch's last one.</summary>
    public BatchPartition ScaleTo(int total) => total == Total ? this : FitTo(Array.ConvertAll(counts, static count => 1.0 / count), total);

    /// <summary>Returns the time of the rank that finishes last, given each rank's time for one sample.</summary>
    public double PredictTime(double[] costs) => counts.Select((count, rank) => count * costs[rank]).Max();

    /// <summary>Returns a rank's range of a batch of <see cref="Total"/> samples, given its range under equal shares.</summary>
    public SampleRange Replace(SampleRange equal, int rank)
    {
        int start = equal.Start - DistributedSampler.Split(Total, counts.Length, rank).Start;
        for (int before = 0; before < rank; before++) start += counts[before];
        return new SampleRange(start, counts[rank], Total);
    }

    public bool Matches(BatchPartition other) => counts.AsSpan().SequenceEqual(other.counts);

    /// <summary>Reads the result of <see cref="ToString"/>, as other shares of the same batch.</summary>
    /// <exception cref="InvalidDataException">The text does not divide this batch among these ranks.</exception>
    public BatchPartition Parse(string text)
    {
        int[] parsed = Array.ConvertAll(text.Split(','), ParseCount);
        bool fits = parsed.Length == counts.Length && parsed.Min() > 0 && parsed.Sum(static count => (long)count) == Total;
        if (fits) return new BatchPartition(parsed, min);
        throw new InvalidDataException(
            $"the recorded batch shares '{text}' do not divide {Total} samples among {counts.Length} ranks: restore choices.jsonl");

        static int ParseCount(string word) => int.TryParse(word, CultureInfo.InvariantCulture, out int count) ? count : 0;
    }

    public override string ToString() => string.Join(',', counts);
}
