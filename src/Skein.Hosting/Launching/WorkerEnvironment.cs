using Skein.Collectives.Connections;
using Skein.Core;
using Skein.Core.Chaos;

namespace Skein.Hosting.Launching;

/// <summary>Builds the environment variables, such as <c>RANK</c> and <c>WORLD_SIZE</c>, that the launcher sets for each worker.</summary>
internal static class WorkerEnvironment
{
    internal static Dictionary<string, string> Create(
        LaunchOptions options, int localRank, int restarts, DnsEndPoint store, JobSecret secret, string jobId)
    {
        var environment = CreateForCompanion(options, secret, jobId);
        int rank = (options.NodeRank * options.ProcessesPerNode) + localRank;
        environment["RANK"] = Number(rank);
        environment["WORLD_SIZE"] = Number(options.Nodes * options.ProcessesPerNode);
        environment["LOCAL_RANK"] = Number(localRank);
        environment["LOCAL_WORLD_SIZE"] = Number(options.ProcessesPerNode);
        environment["MASTER_ADDR"] = store.Host;
        environment["MASTER_PORT"] = Number(store.Port);
        environment[LauncherEnvironment.LauncherStoreVariable] = "1";
        if (options.Elastic is { } size) environment["SKEIN_ELASTIC"] = size.ToString();
        if (options.SurvivesLossOf(rank)) environment[WorkerEvents.DispensableVariable] = "1";
        if (restarts > 0) environment["SKEIN_RESTARTS"] = Number(restarts);
        if (options.Faults is { } faults) environment[InjectedFaults.Variable] = faults.ToString();
        if (options.Trace is { } steps) environment[TraceLog.Variable] = steps.ToString();
        return environment;
    }

    internal static Dictionary<string, string> CreateForCompanion(LaunchOptions options, JobSecret secret, string jobId)
    {
        var environment = new Dictionary<string, string>
        {
            ["SKEIN_JOB_SECRET"] = secret.ToHex(),
            ["SKEIN_JOB_ID"] = jobId,
            [PhysicalCores.ShareVariable] = Number(ShareCores(options)),
        };
        if (options.RunDirectory is { } directory) environment["SKEIN_RUN_DIR"] = Path.GetFullPath(directory);
        if (options.Ports is { } ports) environment[NodeAddress.PortsVariable] = ports.ToString();
        if (options.AdvertisedHost is { } host) environment[NodeAddress.HostVariable] = host;

        foreach (var (name, value) in Defaults(options))
        {
            if (Environment.GetEnvironmentVariable(name) is null) environment[name] = value;
        }

        foreach (var (name, value) in options.Environment) environment[name] = value;
        return environment;
    }

    private static IEnumerable<(string Name, string Value)> Defaults(LaunchOptions options)
    {
        // Ranks that each start a thread per core fight over the cores.
        yield return ("OMP_NUM_THREADS", Number(ShareCores(options)));

        // Memory that glibc returns to the kernel after a tensor dies is faulted in again, page by page, for the next
        // one: ten times slower than the arithmetic on it. So keep it. LibTorch's huge pages gain nothing then, but their alignment
        // tears the heap: a third more memory for activations of some MiB each.
        yield return ("MALLOC_MMAP_MAX_", "0");
        yield return ("MALLOC_TRIM_THRESHOLD_", "4294967296");
        yield return ("MALLOC_TOP_PAD_", "67108864");

        // Otherwise the thread pool spins after every heartbeat and prefetched batch, on the cores that train.
        yield return ("DOTNET_ThreadPool_UnfairSemaphoreSpinLimit", "0");
        if (options.Elastic is null) yield break;

        // .NET compiles anew what has been called 30 times, as is most of what a start or a meeting does: that took as long as the rest
        // of a recovery. It pays from some 10,000 calls on, which this says in hexadecimal.
        yield return ("DOTNET_TC_CallCountThreshold", "2710");
    }

    private static int ShareCores(LaunchOptions options) =>
        options.Placement is { Threads: > 0 } placement ? placement.Threads : PhysicalCores.Divide(options.ProcessesPerNode);

    private static string Number(int value) => value.ToString(CultureInfo.InvariantCulture);
}
