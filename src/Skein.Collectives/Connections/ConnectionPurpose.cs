namespace Skein.Collectives.Connections;

/// <summary>The one-byte codes that identify an authenticated connection's purpose and select its handler.</summary>
internal static class ConnectionPurpose
{
    /// <summary>A connection to the job's <see cref="Skein.Collectives.Rendezvous.Store"/>.</summary>
    public const byte Store = 1;

    /// <summary>A connection over which ranks learn of each other's failures.</summary>
    public const byte Lifeline = 2;

    /// <summary>A connection that carries a process group's data between two ranks.</summary>
    public const byte Link = 3;

    /// <summary>A connection for control calls to parameter servers and their coordinator.</summary>
    public const byte Control = 4;

    /// <summary>A connection for parameters and gradients between a worker and a server, or a broadcast of push gossip.</summary>
    public const byte Data = 5;

    /// <summary>A connection that carries models between gossip peers without a process group.</summary>
    public const byte Gossip = 6;
}
