using Skein.Collectives.Algorithms;

namespace Skein.Training.Backends;

/// <summary>The communication operations that the planner models.</summary>
internal enum CollectiveKind
{
    /// <summary>An all-reduce: every rank receives the sum of all ranks' buffers.</summary>
    AllReduce,

    /// <summary>An all-gather: every rank receives the shards of all ranks.</summary>
    AllGather,

    /// <summary>A reduce-scatter: every rank receives its shard of the sum of all ranks' buffers.</summary>
    ReduceScatter,

    /// <summary>A point-to-point transfer from one rank to another.</summary>
    SendReceive,
}

/// <summary>
/// Computes how many messages and bytes a collective sends. It assumes the default algorithms for large buffers over a network, and shared
/// memory within one host. The formulas are in <c>docs/reference/collectives.md</c>.
/// </summary>
/// <remarks>
/// If all ranks share memory, a reduce-scatter, an all-gather or a broadcast takes one step for each chunk, and a barrier takes one step.
/// Under tensor parallelism, let A be batch size × sequence length × model width. A transformer layer all-reduces A elements twice in each
/// pass. The token embedding all-reduces A once in the forward pass. The head and the loss send 3 values for each token in the forward
/// pass, and all-reduce A once in the backward pass, which also all-reduces the gradients of replicated parameters. Sequence parallelism
/// replaces each all-reduce with a reduce-scatter and an all-gather, with the same traffic.
/// </remarks>
internal static class CollectiveVolume
{
    /// <summary>
    /// Returns the number of sequential communication rounds in a collective: a ring's for up to four ranks, and Bruck's for more.
    /// Large parts on more ranks take a pipelined ring, but only where that hides its further rounds.
    /// </summary>
    public static int Steps(CollectiveKind kind, int ranks) => ranks == 1 ? 0 : kind switch
    {
        CollectiveKind.AllReduce => 2 * Steps(CollectiveKind.AllGather, ranks),
        CollectiveKind.SendReceive => 1,
        _ => ranks <= AlgorithmTable.LargestRing ? ranks - 1 : (int)Math.Ceiling(Math.Log2(ranks)),
    };

    /// <summary>Returns the number of bytes that each rank sends in one collective on a buffer of the given size.</summary>
    /// <param name="kind">What they do.</param>
    /// <param name="ranks">How many they are.</param>
    /// <param name="bytes">Of the whole buffer: all parts together for an all-gather.</param>
    /// <param name="sharedMemory">
    /// Whether they share memory, where a gathered part is written once for all to read, and each rank writes its part of a sum to the
    /// others.
    /// </param>
    public static double BytesSent(CollectiveKind kind, int ranks, double bytes, bool sharedMemory = false)
    {
        if (kind == CollectiveKind.SendReceive) return bytes;
        double others = bytes * (ranks - 1) / ranks;
        return (kind, sharedMemory) switch
        {
            (CollectiveKind.AllReduce, false) => 2 * others,
            (CollectiveKind.AllGather, true) => ranks == 1 ? 0 : bytes / ranks,
            _ => others,
        };
    }
}
