using Microsoft.Extensions.Logging;
using Skein.Collectives.Primitives;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;

namespace Skein.ParameterServer.Control;

/// <summary>The size, timeouts and settings of a parameter-server job. Immutable.</summary>
internal sealed record CoordinatorOptions
{
    /// <summary>The number of shards, at least 1.</summary>
    public int Servers { get; init; } = 1;

    /// <summary>The number of servers that hold each shard: 1, or 2 for a primary and a backup.</summary>
    public int Replicas { get; init; } = 1;

    /// <summary>The number of workers that the job starts with, at least 1.</summary>
    public int Workers { get; init; } = 1;

    /// <summary>
    /// Whether workers may join, and workers other than 0 may fail, during training. Data is then assigned in chunks on demand.
    /// </summary>
    public bool Elastic { get; init; }

    /// <summary>The serialized job settings, which the coordinator passes unchanged to every worker and server.</summary>
    public string Settings { get; init; } = "";

    /// <summary>
    /// The timeout for registration, for contributions to a sum, and for chunks held by other workers. The last two restart whenever a
    /// worker trains or evaluates a batch. Default: <c>SKEIN_TIMEOUT_SECONDS</c>, or 300 s.
    /// </summary>
    public TimeSpan Timeout { get; init; } = LauncherEnvironment.ReadTimeout() ?? TimeSpan.FromSeconds(300);

    /// <summary>How long a server may miss heartbeats before it is declared lost. Heartbeats are sent every second.</summary>
    public TimeSpan ServerHeartbeatTimeout { get; init; } = TimeSpan.FromSeconds(4);

    /// <summary>How long a worker may miss heartbeats before it is declared lost. Heartbeats are sent every second.</summary>
    public TimeSpan WorkerHeartbeatTimeout { get; init; } = DebugMode.IsActive ? DebugMode.Timeout : TimeSpan.FromSeconds(15);

    /// <summary>The roster through which launchers report exited workers and servers. Default: a private in-process store.</summary>
    public JobRoster Roster { get; init; } = new(new InProcessStore(), "job");

    /// <summary>The logger, or null to disable logging.</summary>
    public ILogger? Logger { get; init; }

    /// <summary>Times the heartbeats and the waits.</summary>
    internal TimeProvider Clock { get; init; } = TimeProvider.System;

    internal void Validate()
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(Servers, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(Workers, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(Replicas, 1);
        ArgumentOutOfRangeException.ThrowIfGreaterThan(Replicas, 2);
        ArgumentOutOfRangeException.ThrowIfLessThanOrEqual(Timeout, TimeSpan.Zero);
        ArgumentOutOfRangeException.ThrowIfLessThanOrEqual(ServerHeartbeatTimeout, TimeSpan.Zero);
        ArgumentOutOfRangeException.ThrowIfLessThanOrEqual(WorkerHeartbeatTimeout, TimeSpan.Zero);
    }
}
