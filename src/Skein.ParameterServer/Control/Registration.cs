namespace Skein.ParameterServer.Control;

/// <summary>Identifies a process to the coordinator when it joins the job. Immutable.</summary>
internal abstract record Registration
{
    private protected Registration() { }

    /// <summary>The operating-system process id, used in messages.</summary>
    public int ProcessId { get; init; } = Environment.ProcessId;

    /// <summary>The host name, used in messages.</summary>
    public string HostName { get; init; } = Environment.MachineName;
}

/// <summary>The registration of a worker.</summary>
/// <param name="Rank">From 0 to the job's number of workers - 1, or <see cref="Extra"/>.</param>
internal sealed record WorkerRegistration(int Rank) : Registration
{
    /// <summary>
    /// The rank to register with when joining a job that is already running. The coordinator then assigns the next id above all existing
    /// ranks.
    /// </summary>
    public const int Extra = -1;
}

/// <summary>
/// The registration of a parameter server. The lowest-numbered servers are the shards' primaries, and the rest are backups.
/// </summary>
/// <param name="Host">The name or address at which the other members reach it.</param>
/// <param name="DataPort">Its port for pushes and pulls.</param>
/// <param name="ControlPort">Its port for gRPC.</param>
internal sealed record ServerRegistration(string Host, int DataPort, int ControlPort) : Registration
{
    /// <summary>The server's zero-based number, or null for the next free number.</summary>
    public int? Number { get; init; }
}
