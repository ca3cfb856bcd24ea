using Skein.Core.Files;
using Skein.Core.Platform.Linux;
using Skein.Hosting.Launching;

namespace Skein.Hosting.Tests;

/// <summary>Automatic workers on described hosts. Each has 8 physical cores, and processor n + 8 is the second thread of core n.</summary>
public sealed class WorkerPlacementTests : IDisposable
{
    private const string OneNode = "0-15", TwoNodes = "0-3,8-11 4-7,12-15";

    private readonly TemporaryDirectory root = new("skein-host-");

    public void Dispose() => root.Dispose();

    [Theory]
    [InlineData(TwoNodes, "0-15", 16, "0,1,2,3 4,5,6,7", 4)]
    [InlineData(OneNode, "0-15", 16, "0,1,2,3,4,5,6,7", 8)]
    // Without NUMA in the kernel, and with a node that has only memory.
    [InlineData("", "0-15", 16, "0,1,2,3,4,5,6,7", 8)]
    [InlineData(TwoNodes + " none", "0-15", 16, "0,1,2,3 4,5,6,7", 4)]
    // Containers with an affinity mask.
    [InlineData(TwoNodes, "4-5,12-14", 5, "4,5,14", 3)]
    [InlineData(TwoNodes, "0-4", 5, "0,1,2,3", 4)]
    [InlineData(TwoNodes, "1-7", 7, "4,5,6,7 1,2,3", 3)]
    [InlineData(TwoNodes, "2-3", 2, null, 2)]
    // Containers with a quota. If it leaves a node unused, the other containers of the host would all get the same one.
    [InlineData(TwoNodes, "0-15", 3, null, 3)]
    [InlineData(TwoNodes, "0-15", 5, null, 4)]
    [InlineData(TwoNodes, "0-15", 6, "0,1,2,3 4,5,6,7", 3)]
    [InlineData(OneNode, "0-15", 2, null, 2)]
    public void Each_node_that_adds_threads_gets_a_worker_on_its_physical_cores(
        string nodes, string allowed, int usable, string? cores, int threads)
    {
        Write("proc/self/status", $"Name:\tskein\nCpus_allowed:\tffff\nCpus_allowed_list:\t{allowed}");
        string[] lists = nodes.Split(' ', StringSplitOptions.RemoveEmptyEntries);
        if (lists.Length > 0) Write("sys/devices/system/node/online", $"0-{lists.Length - 1}");
        foreach ((int node, string list) in lists.Index()) Write($"sys/devices/system/node/node{node}/cpulist", list.Replace("none", ""));
        for (int cpu = 0; cpu < 16; cpu++) Write($"sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list", $"{cpu % 8},{cpu | 8}");

        var placement = WorkerPlacement.OnNodes(NumaNodes.ListCores(root.FullPath), usable);

        Assert.Equal(cores?.Split(' '), placement.Cores?.Select(static own => string.Join(',', own)));
        Assert.Equal(cores?.Split(' ').Length ?? 1, placement.Workers);
        Assert.Equal(threads, placement.Threads);
    }

    [Fact]
    public void A_system_without_the_kernels_files_gets_one_worker_that_is_not_pinned()
    {
        var placement = WorkerPlacement.OnNodes(NumaNodes.ListCores(root.FullPath), usable: 16);

        Assert.Equal(1, placement.Workers);
        Assert.Null(placement.Cores);
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task Launched_ranks_run_on_their_cores()
    {
        int[] allowed = CpuList.ReadAllowed()!;
        var placement = WorkerPlacement.OnNodes([[allowed[0]], [allowed[^1]]], usable: 2);

        LaunchOutcome outcome = await Launcher.RunAsync(
            new LaunchOptions
            {
                Program = "grep",
                Arguments = ["Cpus_allowed_list", "/proc/self/status"],
                ProcessesPerNode = 2,
                Placement = placement,
            },
            TestContext.Current.CancellationToken);

        Assert.Equal([$"Cpus_allowed_list:\t{allowed[0]}"], outcome.LastLines[0]);
        Assert.Equal([$"Cpus_allowed_list:\t{allowed[^1]}"], outcome.LastLines[1]);
    }

    private void Write(string path, string text)
    {
        string file = root.PathOf(path);
        Directory.CreateDirectory(Path.GetDirectoryName(file)!);
        File.WriteAllText(file, $"{text}\n");
    }
}
