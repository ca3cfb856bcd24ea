namespace Skein.ParameterServer.Control;

/// <summary>Cumulative statistics of one parameter server. Immutable.</summary>
internal sealed record ShardStatistics
{
    /// <summary>The shard's index.</summary>
    public int Shard { get; init; }

    /// <summary>The number of times that the shard's backup was promoted.</summary>
    public long Generation { get; init; }

    /// <summary>Updates applied to the parameters.</summary>
    public long Updates { get; init; }

    /// <summary>Pushes accepted.</summary>
    public long Pushes { get; init; }

    /// <summary>Pulls served.</summary>
    public long Pulls { get; init; }

    /// <summary>The number of requests for table rows that were not prefetched with a pull, each costing a round trip.</summary>
    public long RowPulls { get; init; }

    /// <summary>Bytes received from workers.</summary>
    public long BytesReceived { get; init; }

    /// <summary>Bytes sent to workers.</summary>
    public long BytesSent { get; init; }

    /// <summary>The number of pushes dropped because they were duplicates or came from a failed worker.</summary>
    public long RejectedPushes { get; init; }

    /// <summary>Rows stored in sparse tables.</summary>
    public long StoredRows { get; init; }

    /// <summary>A histogram in which index k counts the pulls served while the worker was k steps ahead of the slowest worker.</summary>
    public IReadOnlyList<long> ClockStaleness { get; init; } = [];

    /// <summary>A histogram in which index k counts the pushes that arrived k updates after their worker's pull.</summary>
    public IReadOnlyList<long> UpdateStaleness { get; init; } = [];
}
