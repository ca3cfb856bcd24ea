using System.Text;
using Skein.Collectives;
using Skein.Collectives.Connections;
using Skein.Collectives.Membership;

namespace Skein.Workloads.Tasks;

/// <summary>Lets ranks that need no process group agree on forming one for their data. It relies only on their launcher's store.</summary>
internal static class ReadingVote
{
    private static readonly TimeSpan LongestConnecting = TimeSpan.FromSeconds(10);

    /// <summary>Returns null on all ranks if none objects and all reach each other; otherwise a reason. Collective.</summary>
    /// <param name="place">This rank's place in the job.</param>
    /// <param name="objection">This rank's reason to read alone, with which it waits for nobody; or null.</param>
    public static async Task<string?> FindObstacleAsync(ProcessGroupOptions place, string? objection)
    {
        await using RankMembership member = await RankMembership.JoinAsync(place with { JobId = $"{place.JobId}-reading" });
        member.Serve(ConnectionPurpose.Link, static (_, _, stream) => stream.DisposeAsync().AsTask());
        await PublishAsync(member, "objection", objection);
        objection ??= await CollectAsync(member, "objection");
        if (objection is not null) return objection;

        string? failure = await ProbeAsync(member);
        await PublishAsync(member, "connections", failure);
        return await CollectAsync(member, "connections");
    }

    private static async Task<string?> ProbeAsync(RankMembership member)
    {
        ProcessGroupOptions place = member.Options;
        TimeSpan limit = place.Timeout < 2 * LongestConnecting ? place.Timeout / 2 : LongestConnecting;
        foreach (int peer in Enumerable.Range(0, place.WorldSize).Except([place.Rank]))
        {
            try
            {
                (PeerStream Stream, long)? connection = await member.ConnectStreamAsync(peer, ConnectionPurpose.Link, limit);
                connection?.Stream.Dispose();
            }
            catch (SkeinException)
            {
                return $"rank {place.Rank} cannot connect to rank {peer}: to divide it, open the --ports of skein launch between the hosts";
            }
        }

        return null;
    }

    private static Task PublishAsync(RankMembership member, string topic, string? reason) =>
        member.Store!.SetAsync(NameKey(member, topic, member.Options.Rank), Encoding.UTF8.GetBytes(reason ?? ""));

    private static async Task<string?> CollectAsync(RankMembership member, string topic)
    {
        for (int rank = 0; rank < member.Options.WorldSize; rank++)
        {
            try
            {
                byte[] reason = await member.Store!.GetAsync(NameKey(member, topic, rank), member.Options.Timeout);
                if (reason.Length > 0) return Encoding.UTF8.GetString(reason);
            }
            catch (CollectiveTimeoutException error)
            {
                throw member.CreateJoinTimeoutError(rank, error);
            }
        }

        return null;
    }

    private static string NameKey(RankMembership member, string topic, int rank) => $"{member.JobName}/{member.Number}/{topic}/{rank}";
}
