using System.Net;
using System.Reflection;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.Core;

namespace Skein.Jobs.Workers;

/// <summary>Runs a job's workers as threads, for a workload whose code and data exist only in this process.</summary>
internal static class ThreadWorkers
{
    /// <summary>Returns whether a job needs threads and can use them: its forward pass, in which they take turns, is local.</summary>
    public static bool AreNeededBy(ValidatedJob job) =>
        IsOnlyHere(job.Context.Host, job.Spec)
        && job is { Device: "cpu", Strategy.Traits: { HasGroup: true, ShardsState: false, HasServers: false } };

    /// <summary>Returns the failure of a started process, with the real cause if it did not know the workload.</summary>
    public static string Explain(string failure, WorkerEvents events, HostSettings host, JobSpec spec) =>
        IsOnlyHere(host, spec) && events.Has(WorkerEventKind.UnknownWorkload)
            ? $"the workload {spec.Workload} is registered only in this process, but this job needs other processes: call "
                + $"{nameof(JobRunner.RunAsync)} on the CPU with the strategy ddp, auto, local-sgd or gossip and without --gossip push, "
                + "--elastic, --chaos, --trace or --hang-after, or add --workloads and its assembly to "
                + $"{nameof(JobRunner)}.{nameof(JobRunner.Command)}"
            : failure;

    /// <summary>Runs <paramref name="work"/> once for each rank, and returns rank 0's result.</summary>
    public static async Task<T> RunAsync<T>(int worldSize, ProcessGroupOptions place, Func<ProcessGroupOptions, Task<T>> work)
    {
        var secret = JobSecret.Generate();
        await using var store = TcpStoreServer.Start(new IPEndPoint(IPAddress.Loopback, 0), secret);
        place = place with
        {
            WorldSize = worldSize,
            LocalWorldSize = worldSize,
            JobId = Guid.NewGuid().ToString("N"),
            Secret = secret,
            MasterAddress = $"{IPAddress.Loopback}",
            MasterPort = store.Endpoint.Port,
            StoreHostedByLauncher = true,
        };
        Task<T[]> ranks = Task.WhenAll(
            Enumerable.Range(0, worldSize).Select(rank => Task.Run(() => work(place with { Rank = rank, LocalRank = rank }))));
        await ((Task)ranks).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        // The other ranks report only that the failed one has left.
        Exception? cause = ranks.Exception?.InnerExceptions.FirstOrDefault(static error => error is not SkeinException);
        return cause is null ? (await ranks)[0] : await Task.FromException<T>(cause);
    }

    private static bool IsOnlyHere(HostSettings host, JobSpec spec) => host.WorkerCommand is null
        && !host.Command.Any(BringsWorkloads) && Workload.Registered.Any(known => known.Name == spec.Workload);

    // A program that starts itself as its workers registers its workloads again in each.
    private static bool BringsWorkloads(string word) => word.StartsWith("--workloads", StringComparison.Ordinal)
        || (Assembly.GetEntryAssembly()?.GetName().Name is { } program
            && (Path.GetFileName(word) == program || Path.GetFileNameWithoutExtension(word) == program));
}
