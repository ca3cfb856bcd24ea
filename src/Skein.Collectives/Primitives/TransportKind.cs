namespace Skein.Collectives;

/// <summary>The transports that carry data between ranks.</summary>
public enum TransportKind : byte
{
    /// <summary>Shared memory within a host and TCP between hosts; MPI under mpirun if no other rendezvous is configured.</summary>
    Auto,

    /// <summary>TCP sockets.</summary>
    Tcp,

    /// <summary>Memory mapped by all ranks of one host.</summary>
    SharedMemory,

    /// <summary>Open MPI's point-to-point messages (<c>libmpi.so</c>).</summary>
    Mpi,

    /// <summary>Ranks that are threads of one process: for tests and simulation.</summary>
    InProcess,
}
