using System.Text.Json;
using Skein.Collectives.Rendezvous;
using Skein.ParameterServer.Staleness;
using Skein.Training.Strategies;
using Skein.Training.Strategies.ParameterServers;

namespace Skein.Jobs.Resolving;

/// <summary>
/// Refuses a job whose ranks have different options, which would mix their rows or make different collectives. Every option is compared,
/// unless its <see cref="Locality"/> or <see cref="RankOptions"/> allows the difference.
/// </summary>
/// <remarks>
/// Under <c>skein launch</c>, the ranks first compare through the launcher's store, because some options decide how they connect. Every job
/// then compares through what connects its ranks: the process group, the coordinator of parameter servers, or the store of push gossip.
/// </remarks>
internal static class SharedOptions
{
    private const string Remedy = "give every host the same options";

    /// <summary>Throws on all ranks if any has a conflict with the first one. Returns the options of all ranks. Collective.</summary>
    /// <param name="local">This rank's options.</param>
    /// <param name="ranks">All ranks.</param>
    /// <param name="first">The rank whose options count: in an elastic job, one that has trained.</param>
    /// <exception cref="UsageException">An option differs.</exception>
    public static RankOptions[] Check(RankOptions local, ReadingGroup ranks, int first)
    {
        RankOptions[] all = ranks.AllGather(local);
        foreach ((int rank, RankOptions other) in all.Index())
        {
            JobOption[] conflicts = all[first].FindConflicts(other);
            if (conflicts.Length > 0) throw new UsageException(Describe(conflicts, (first, all[first]), (rank, other)));
        }

        return all;
    }

    /// <summary>Decides the pending differences of ranks that read their data together, by preparing it both ways. Collective.</summary>
    /// <param name="all">The result of <see cref="Check"/>.</param>
    /// <param name="first">The rank whose options count.</param>
    /// <param name="ranks">All ranks.</param>
    /// <param name="identifyRows">Prepares the data with a rank's options, and returns <see cref="RankOptions.IdentifyRows"/>.</param>
    /// <exception cref="UsageException">An option gives other rows.</exception>
    public static async Task CheckRowsAsync(RankOptions[] all, int first, ReadingGroup ranks, Func<RankOptions, Task<string>> identifyRows)
    {
        if (all.Any(static host => host.Data is not null)) return;
        string? expected = null;
        foreach ((int rank, RankOptions other) in all.Index().DistinctBy(static host => host.Item.Copied))
        {
            JobOption[] pending = all[first].FindDifferences(other);
            if (pending.Length == 0) continue;
            expected ??= await TryIdentifyAsync(all[first]);
            string found = await TryIdentifyAsync(other);
            bool[] areEqual = ranks.Concat(found == expected);
            if (areEqual.Contains(false)) throw new UsageException(Describe(pending, (first, all[first]), (rank, other)));
        }

        // If the data is bad under both, the job's own preparation reports that.
        async Task<string> TryIdentifyAsync(RankOptions host)
        {
            try
            {
                return await identifyRows(host);
            }
            catch (UsageException error)
            {
                return error.Message;
            }
        }
    }

    /// <summary>Compares the ranks that <c>skein launch</c> has started on several hosts, before they connect or read any data.</summary>
    /// <exception cref="UsageException">An option differs.</exception>
    public static async Task CheckLaunchedAsync(ValidatedJob job)
    {
        if (!LauncherEnvironment.HasRank() || job.Spec.Functions is not null) return;
        ProcessGroupOptions place = LauncherEnvironment.Read();
        // The ranks of an elastic job arrive at any time, so they compare in each generation.
        if (place is not { StoreHostedByLauncher: true, RedisStore: null, Elastic: null } || !SpansHosts(place)) return;
        RankOptions local = RankOptions.Of(job, place).BeforeResume();
        string? difference = await StoreComparison.FindDifferenceAsync(place, Serialize(local), json => Compare(json, local, place.Rank));
        if (difference is not null) throw new UsageException(difference);
    }

    /// <summary>Compares the ranks of push gossip.</summary>
    /// <exception cref="UsageException">An option differs.</exception>
    public static async Task CheckAsync(Worker worker, GossipPush strategy, CancellationToken cancellationToken)
    {
        if (!SpansHosts(worker.Place)) return;
        RankOptions local = RankOptions.Of(worker.Options, worker.Place).WithData(worker.Options);
        string? difference = await StoreComparison.FindDifferenceAsync(
            strategy.Membership, Serialize(local), json => Compare(json, local, worker.Place.Rank), cancellationToken);
        if (difference is not null) throw new UsageException(difference);
    }

    /// <summary>Compares the workers of parameter servers. An elastic job continues without a worker that differs.</summary>
    /// <exception cref="UsageException">An option differs.</exception>
    public static void CheckWorkers(Worker worker, ParameterServerStrategy strategy)
    {
        JobMember member = strategy.Member;
        RankOptions local = RankOptions.Of(worker.Options, worker.Place).WithData(worker.Options);
        if (!strategy.Settings.Elastic) local = local with { Open = [.. local.Open.Except(["--max-steps"])] };
        RankOptions first = Deserialize(member.BroadcastText("options", Serialize(local)));
        JobOption[] conflicts = first.FindConflicts(local);
        string? difference = conflicts.Length == 0 ? null : Describe(conflicts, (0, first), (member.Id, local));

        // Asynchronous workers do not wait for each other at the start, so the others learn of a difference as the job's failure.
        bool startsTogether = Consistency.Parse(strategy.Settings.Consistency).Bound is not null;
        if (startsTogether)
        {
            IReadOnlyList<double> counts = member.AllReduce([.. JobOption.All.Select(option => conflicts.Contains(option) ? 1.0 : 0)]).Sums;
            string[] names = [.. JobOption.All.Where((_, index) => counts[index] > 0).Select(static option => option.Name)];
            if (names.Length > 0) difference ??= $"a rank differs from rank 0 in {string.Join(", ", names)}: {Remedy}";
        }
        else if (difference is not null)
        {
            member.Reject(difference);
        }

        if (difference is not null) throw new UsageException(difference);
    }

    private static bool SpansHosts(ProcessGroupOptions place) => place.LocalWorldSize < place.WorldSize;

    private static string Serialize(RankOptions options) => JsonSerializer.Serialize(options);

    private static RankOptions Deserialize(string json) => JsonSerializer.Deserialize<RankOptions>(json)!;

    private static string? Compare(string firstJson, RankOptions local, int rank)
    {
        RankOptions first = Deserialize(firstJson);
        JobOption[] conflicts = first.FindConflicts(local);
        return conflicts.Length == 0 ? null : Describe(conflicts, (0, first), (rank, local));
    }

    private static string Describe(JobOption[] options, (int Rank, RankOptions Host) first, (int Rank, RankOptions Host) other) =>
        $"rank {first.Rank} has {first.Host.Show(options)}, but rank {other.Rank} has {other.Host.Show(options, first.Host)}: {Remedy}";
}
