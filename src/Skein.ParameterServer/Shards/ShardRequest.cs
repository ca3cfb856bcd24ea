namespace Skein.ParameterServer.Shards;

/// <summary>A message as it came, with its payload read.</summary>
/// <param name="Header">What it is.</param>
/// <param name="Peer">Where the answer goes.</param>
internal sealed record ShardRequest(MessageHeader Header, ShardConnection Peer)
{
    /// <summary>The time when it came, in ticks of the stopwatch.</summary>
    public long Arrived { get; } = System.Diagnostics.Stopwatch.GetTimestamp();

    /// <summary>The layout, in a <see cref="MessageKind.Open"/>.</summary>
    public ShardLayout? Layout { get; init; }

    /// <summary>The values, in a <see cref="MessageKind.Push"/> and a <see cref="MessageKind.Initialize"/>.</summary>
    public StagedPush? Push { get; init; }

    /// <summary>The rows that a <see cref="MessageKind.Pull"/> or a <see cref="MessageKind.PullRows"/> asks for.</summary>
    public IReadOnlyList<(int Table, long[] Ids)> Rows { get; init; } = [];

    /// <summary>The content of a <see cref="MessageKind.PushState"/> or <see cref="MessageKind.SetRules"/>.</summary>
    public byte[] State { get; init; } = [];

    public int Worker => Header.Worker;
}
