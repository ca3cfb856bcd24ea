namespace Skein.Core.Platform.Linux;

/// <summary>Reads the NUMA nodes of this host, and their physical cores.</summary>
internal static class NumaNodes
{
    /// <summary>
    /// Returns, for each node that this process may run on, one logical processor of each physical core. Only Linux tells them.
    /// </summary>
    /// <param name="root">The folder that holds <c>proc</c> and <c>sys</c>.</param>
    public static int[][] ListCores(string root = "")
    {
        if (CpuList.ReadAllowed(root) is not { } allowed) return [];
        string system = $"{root}/sys/devices/system";
        // A kernel without NUMA support lists no nodes.
        IEnumerable<IEnumerable<int>> nodes = CpuList.Read($"{system}/node/online") is { } online
            ? online.Select(node => allowed.Intersect(CpuList.Read($"{system}/node/node{node}/cpulist") ?? []))
            : [allowed];
        return [.. nodes.Select(processors => processors.DistinctBy(FindCore).ToArray()).Where(static cores => cores.Length > 0)];

        int FindCore(int processor) => CpuList.Read($"{system}/cpu/cpu{processor}/topology/thread_siblings_list")?[0] ?? processor;
    }
}
