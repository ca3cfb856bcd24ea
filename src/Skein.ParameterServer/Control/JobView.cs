namespace Skein.ParameterServer.Control;

/// <summary>A snapshot of a parameter-server job's state, as last reported by the coordinator. Immutable.</summary>
internal sealed record JobView
{
    /// <summary>A version number that increases whenever <see cref="Shards"/> changes.</summary>
    public long Generation { get; init; }

    /// <summary>The serialized job settings, passed unchanged to every worker and server.</summary>
    public string Settings { get; init; } = "";

    /// <summary>True once all servers have registered.</summary>
    public bool Ready { get; init; }

    /// <summary>Whether the job completed successfully, with all workers having left.</summary>
    public bool Finished { get; init; }

    /// <summary>The reason why the job failed, naming the worker or server; null unless it has failed. Never changes once set.</summary>
    public string? Failure { get; init; }

    /// <summary>The shards that have a server, by index.</summary>
    public IReadOnlyList<ShardView> Shards { get; init; } = [];

    /// <summary>The ids of the workers that have registered and neither left nor were lost, in increasing order.</summary>
    public IReadOnlyList<int> Workers { get; init; } = [];

    /// <summary>
    /// The tokens by which servers recognise workers: of all that have ever registered, by id. Empty where a worker sees it.
    /// </summary>
    internal IReadOnlyDictionary<int, Guid> WorkerTokens { get; init; } = new Dictionary<int, Guid>();

    /// <summary>The tokens by which servers recognise each other, as <see cref="WorkerTokens"/>.</summary>
    internal IReadOnlyDictionary<int, Guid> ServerTokens { get; init; } = new Dictionary<int, Guid>();

    /// <summary>Whether the job has finished or failed.</summary>
    public bool HasEnded => Finished || Failure is not null;
}

/// <summary>The primary and backup servers of one shard.</summary>
/// <param name="Index">From 0 to the number of shards - 1.</param>
/// <param name="Generation">The number of failovers. Messages from an earlier primary are ignored.</param>
/// <param name="Primary">The server that workers talk to.</param>
/// <param name="Backup">The server that takes over when the primary is lost; null when there is none (any more).</param>
internal sealed record ShardView(int Index, long Generation, ServerView Primary, ServerView? Backup);

/// <summary>The id, network address and process id of one parameter server.</summary>
/// <param name="Id">Servers are numbered from 0 in the order in which they registered.</param>
/// <param name="Host">The name or address at which the other members reach it.</param>
/// <param name="DataPort">Its port for pushes and pulls.</param>
/// <param name="ControlPort">Its port for gRPC.</param>
/// <param name="ProcessId">The operating-system process id.</param>
internal sealed record ServerView(int Id, string Host, int DataPort, int ControlPort, int ProcessId);

/// <summary>The result of summing values over the workers.</summary>
/// <param name="Sums">Element by element, added in the order of the workers' ids.</param>
/// <param name="Workers">The ids of the workers that contributed, in increasing order.</param>
internal sealed record SumResult(IReadOnlyList<double> Sums, IReadOnlyList<int> Workers);
