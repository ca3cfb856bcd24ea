namespace Skein.Hosting.Launching;

/// <summary>The workers that suit a host: one for each GPU, or else one for each NUMA node.</summary>
/// <remarks>
/// A NUMA node's worker is pinned to the node's physical cores, within the container's limits, unless its quota leaves nodes unused. Only
/// Linux lists its nodes, so other systems get one worker.
/// </remarks>
/// <param name="Workers">Their number, 1 or more.</param>
/// <param name="Description">The reason for that number, as the plan shows it.</param>
internal sealed record WorkerPlacement(int Workers, string Description)
{
    /// <summary>The value of <c>--workers</c> and <c>-n</c> that asks for a placement.</summary>
    public const string Auto = "auto";

    /// <summary>The processors of each worker; null if the workers are not pinned.</summary>
    public IReadOnlyList<int[]>? Cores { get; private init; }

    /// <summary>The threads of a NUMA node's worker; otherwise 0. All have as many, since each waits for the slowest.</summary>
    public int Threads { get; private init; }

    public static WorkerPlacement OnGpus(int gpus) => new(gpus, "one for each GPU");

    /// <param name="nodes">The physical cores of each node; none if they are unknown.</param>
    /// <param name="usable">The number of logical processors that the affinity mask and the container's quota allow.</param>
    public static WorkerPlacement OnNodes(IReadOnlyList<int[]> nodes, int usable)
    {
        int[][] used = ChooseNodes(nodes, usable);
        if (used.Length == 0) return new(1, "since this system does not list its NUMA nodes");
        int threads = Math.Min(used.Min(static cores => cores.Length), usable / used.Length);
        // A single worker that has all processors gains nothing from being pinned.
        bool gainsFromPinning = nodes.Count > 1 || threads < usable;
        // Every such container of the host would choose the same nodes, whereas the kernel spreads them.
        bool quotaLeavesNodes = used.Length < ChooseNodes(nodes, usable: int.MaxValue).Length;
        return new(used.Length, $"one for each NUMA node in use, with {Plural.Count(threads, "physical core")}")
        {
            Cores = gainsFromPinning && !quotaLeavesNodes ? used : null,
            Threads = threads,
        };
    }

    // A node that a container's mask only touches would slow down all the others, and a quota may not need every node.
    private static int[][] ChooseNodes(IReadOnlyList<int[]> nodes, int usable)
    {
        int[][] bySize = [.. nodes.OrderByDescending(static cores => cores.Length)];
        int best = 0;
        int maxThreads = 0;
        for (int count = 1; count <= bySize.Length; count++)
        {
            int threads = count * Math.Min(bySize[count - 1].Length, usable / count);
            if (threads <= maxThreads) continue;
            best = count;
            maxThreads = threads;
        }

        return bySize[..best];
    }
}
