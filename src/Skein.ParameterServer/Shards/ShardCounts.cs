using System.Diagnostics.Metrics;
using Skein.ParameterServer.Control;

namespace Skein.ParameterServer.Shards;

/// <summary>The counts of what a shard has seen. Not thread-safe.</summary>
internal sealed class ShardCounts(int shard)
{
    public int Shard { get; } = shard;

    public long Pushes { get; set; }

    public long Pulls { get; set; }

    public long RowPulls { get; set; }

    public long Rejected { get; set; }

    /// <summary>The number of clocks by which a served pull was ahead of the slowest worker.</summary>
    public Histogram ClockStaleness { get; } = new(ServerInstruments.Lead);

    /// <summary>The number of updates that came between a worker's pull and its push.</summary>
    public Histogram UpdateStaleness { get; } = new(ServerInstruments.Staleness);

    public ShardStatistics Snapshot(long generation, long updates, long storedRows, long received, long sent) => new()
    {
        Shard = Shard,
        Generation = generation,
        Updates = updates,
        Pushes = Pushes,
        Pulls = Pulls,
        RowPulls = RowPulls,
        BytesReceived = received,
        BytesSent = sent,
        RejectedPushes = Rejected,
        StoredRows = storedRows,
        ClockStaleness = ClockStaleness.ToArray(),
        UpdateStaleness = UpdateStaleness.ToArray(),
    };
}

/// <summary>Counts of small whole numbers; large ones count as the largest.</summary>
internal sealed class Histogram(Histogram<long> instrument)
{
    private const int Largest = 1023;
    private readonly List<long> counts = [];

    public void Add(long value)
    {
        int index = (int)Math.Min(value, Largest);
        while (counts.Count <= index) counts.Add(0);
        counts[index]++;
        instrument.Record(value);
    }

    public long[] ToArray() => [.. counts];
}
