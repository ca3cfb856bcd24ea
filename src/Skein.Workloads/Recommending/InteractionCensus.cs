using System.Runtime.CompilerServices;

namespace Skein.Workloads.Recommending;

/// <summary>The hash of a user and an item, with the time (0 if unknown) and the weight of their earliest row.</summary>
internal readonly record struct SampledPair(ulong Hash, double Time, float Weight);

/// <summary>The statistics of a table of interactions. They depend neither on the order of the rows nor on their division.</summary>
internal sealed class InteractionCensus
{
    private const int SampledPairs = 1 << 14;

    private readonly SampledPair[] sample = new SampledPair[3 * SampledPairs];
    private ulong largest = ulong.MaxValue;
    private int sampled;

    /// <summary>The pairs with the smallest hashes: all, or a random sample.</summary>
    public SampledPair[] Sample => sample[..sampled];

    public long Rows { get; private set; }

    /// <summary>The number of bad rows.</summary>
    public long Skipped { get; set; }

    /// <summary>The sum of the rows' hashes.</summary>
    public ulong Checksum { get; private set; }

    /// <summary>The largest time of a row.</summary>
    public double Latest { get; private set; } = double.MinValue;

    /// <summary>Counts rows of this rank's users.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Add(ReadOnlySpan<Interaction> rows)
    {
        Rows += rows.Length;
        foreach (ref readonly Interaction row in rows)
        {
            ulong pair = Interaction.PairOf(row.User, row.Item);
            Checksum += ValidationSplit.Mix(pair + BitConverter.SingleToUInt32Bits(row.Weight) + BitConverter.DoubleToUInt64Bits(row.Time));
            if (row.Time > Latest) Latest = row.Time;
            if (pair <= largest) Keep(new(pair, row.Time, row.Weight));
        }
    }

    /// <summary>Completes the statistics with those of the other ranks. Collective.</summary>
    public void Merge(ReadingGroup group)
    {
        (Rows, Skipped, Latest) = (group.Total(Rows), group.Total(Skipped), group.Concat(Latest).Max());
        Checksum = group.Concat(Checksum).Aggregate(static (sum, share) => sum + share);
        Trim();
        // No two ranks have the same pair, so those up to this bound fill the sample.
        int even = SampledPairs / group.Size;
        ulong bound = group.Concat(even < sampled ? sample[even].Hash : ulong.MaxValue).Max();
        SampledPair[] all = group.Concat(Array.FindAll(Sample, pair => pair.Hash <= bound));
        sampled = 0;
        Array.ForEach(all, Keep);
        Trim();
    }

    private void Keep(SampledPair pair)
    {
        sample[sampled++] = pair;
        if (sampled == sample.Length) Trim();
    }

    private void Trim()
    {
        SampledPair[] pairs = Sample;
        Array.Sort(Array.ConvertAll(pairs, static pair => pair.Hash), pairs);
        sampled = 0;
        foreach (SampledPair pair in pairs)
        {
            ref SampledPair last = ref sample[Math.Max(0, sampled - 1)];
            if (sampled == 0 || pair.Hash != last.Hash) sample[sampled++] = pair;
            else if (pair.Time < last.Time || (pair.Time == last.Time && pair.Weight < last.Weight)) last = pair;
        }

        if (sampled >= SampledPairs) (sampled, largest) = (SampledPairs, sample[SampledPairs - 1].Hash);
    }
}
