using System.Text;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;

namespace Skein.Training.Strategies;

/// <summary>Compares each rank's settings with those of rank 0 through the rendezvous store, for ranks without a process group.</summary>
/// <remarks>
/// Each rank makes at most five requests. A rank that differs publishes the difference as the verdict, and the last of all ranks to match
/// publishes an empty verdict. A program may run several jobs with one store, so each rank counts its comparisons.
/// </remarks>
internal static class StoreComparison
{
    // Such jobs may survive a missing rank, so the others do not wait long. A late rank still finds its own difference.
    private static readonly TimeSpan VerdictTimeout = TimeSpan.FromSeconds(10);

    /// <summary>Connects to the job's store only for the comparison.</summary>
    /// <inheritdoc cref="FindDifferenceAsync(RankMembership, string, Func{string, string}, CancellationToken)"/>
    public static async Task<string?> FindDifferenceAsync(ProcessGroupOptions place, string settings, Func<string, string?> compare)
    {
        ProcessGroupOptions beforeJob = place with { JobId = $"{place.JobId}-launched" };
        RankMembership member = await RankMembership.OpenAsync(beforeJob, CancellationToken.None).ConfigureAwait(false);
        await using (member.ConfigureAwait(false))
        {
            return await FindDifferenceAsync(member, settings, compare, CancellationToken.None).ConfigureAwait(false);
        }
    }

    /// <summary>Returns this rank's difference, or else another rank's; null if none is known.</summary>
    /// <param name="member">A rank of a job with several ranks.</param>
    /// <param name="settings">This rank's settings.</param>
    /// <param name="compare">Gets rank 0's settings, and describes this rank's difference from them; returns null if there is none.</param>
    /// <param name="cancellationToken">Cancels the waits.</param>
    public static async Task<string?> FindDifferenceAsync(
        RankMembership member, string settings, Func<string, string?> compare, CancellationToken cancellationToken)
    {
        Store store = member.Store!;
        ProcessGroupOptions place = member.Options;
        // A launcher restarts a rank with the same command.
        if (place.Restarts > 0) return null;
        long number = await store.AddAsync($"{member.JobName}/comparisons/{place.Rank}", 1, cancellationToken).ConfigureAwait(false);
        string prefix = $"{member.JobName}/settings/{number}";
        TimeSpan shortWait = place.Timeout < VerdictTimeout ? place.Timeout : VerdictTimeout;
        if (place.Rank == 0) await PublishAsync("first", settings).ConfigureAwait(false);
        // A later comparison may also be that of a rank that the user has restarted, in which rank 0 takes no part.
        string? first = await ReadAsync("first", number == 1 ? place.Timeout : shortWait).ConfigureAwait(false);
        if (first is null) return number > 1 ? null : throw member.CreateJoinTimeoutError(0, new TimeoutException());

        if (compare(first) is { } difference)
        {
            await PublishAsync("verdict", difference).ConfigureAwait(false);
            return difference;
        }

        long matching = await store.AddAsync($"{prefix}/matching", 1, cancellationToken).ConfigureAwait(false);
        if (matching == place.WorldSize) await PublishAsync("verdict", "").ConfigureAwait(false);
        string? verdict = await ReadAsync("verdict", shortWait).ConfigureAwait(false);
        return verdict is "" ? null : verdict;

        Task PublishAsync(string key, string text) => store.SetAsync($"{prefix}/{key}", Encoding.UTF8.GetBytes(text), cancellationToken);

        // Returns null after the timeout.
        async Task<string?> ReadAsync(string key, TimeSpan timeout)
        {
            try
            {
                return Encoding.UTF8.GetString(await store.GetAsync($"{prefix}/{key}", timeout, cancellationToken).ConfigureAwait(false));
            }
            catch (CollectiveTimeoutException)
            {
                return null;
            }
        }
    }
}
