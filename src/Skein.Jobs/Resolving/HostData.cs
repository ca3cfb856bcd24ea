using Skein.Collectives.Rendezvous;

namespace Skein.Jobs.Resolving;

/// <summary>Implements <see cref="JobSpec.LocalData"/>: finds the ranks that see the same files.</summary>
/// <remarks>
/// The data is the union of the hosts' files in the order of their node ranks, and so is <c>--test-data</c>. Elastic jobs, detection, text
/// models, asynchronous parameter servers, push gossip and functions refuse the option.
/// </remarks>
internal static class HostData
{
    /// <summary>Refuses a job that asks for the union of data that its ranks cannot prepare together.</summary>
    public static void Check(ValidatedJob job)
    {
        string? refusal = job switch
        {
            { Spec.LocalData: false } => null,
            { Elastic: not null } =>
                "--local-data cannot be elastic, because a lost host would take its rows with it: remove --elastic, and use checkpoints",
            { Spec.Functions: not null } or { WorldSize: > 1, Strategy.Traits.HasGroup: false } =>
                $"--local-data needs workers that prepare the data together, unlike these of --strategy {job.Strategy.Name}: use ddp",
            _ => null,
        };
        if (refusal is not null) throw new UsageException(refusal);
    }

    /// <summary>Returns the ranks that divide the data. Collective.</summary>
    /// <param name="group">Null for a process that reads alone.</param>
    /// <param name="isLocal">Whether each host has its own data.</param>
    /// <param name="rows">Describes the rows that this rank's program has passed; null for files.</param>
    /// <exception cref="UsageException">The programs' rows differ, or a host's ranks are not consecutive.</exception>
    public static ReadingGroup GroupOf(ProcessGroup? group, bool isLocal, string? rows = null)
    {
        ReadingGroup ranks = SharedReading.Of(group);
        if (ranks.Size == 1) return ranks;
        string[]? all = rows is null ? null : ranks.AllGather(rows);
        if (!isLocal)
        {
            return all is not null && Array.FindIndex(all, other => other != all[0]) is >= 0 and var odd
                ? throw new UsageException(
                    $"rank 0 has {all[0]}, but rank {odd} has {all[odd]}: give every rank all rows in the same order, such as with "
                    + $"ORDER BY, or set {nameof(JobSpec.LocalData)} to train on their union")
                : ranks;
        }

        // A program may query the rows of its rank or those of its host, so neighbours with equal rows count as one host.
        int own = all?.Take(ranks.Rank).Reverse().TakeWhile(other => other == rows).Count() ?? LauncherEnvironment.Read().LocalRank;
        return new SharedReading(group!) { Host = PlaceOf(ranks.Rank, ranks.Concat(own)) };
    }

    /// <summary>Returns a rank's place on its host, from the local ranks of all.</summary>
    internal static (int Rank, int Count) PlaceOf(int rank, int[] localRanks)
    {
        if (localRanks.Where((local, at) => local != 0 && (at == 0 || localRanks[at - 1] != local - 1)).Any())
        {
            throw new UsageException(
                "--local-data needs consecutive ranks on each host: use srun --distribution=block, or mpirun --map-by slot");
        }

        return (localRanks[rank], localRanks[rank] + 1 + localRanks.Skip(rank + 1).TakeWhile(static local => local > 0).Count());
    }
}
