using System.Net;
using Skein.Collectives;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.Workloads.Tasks;

namespace Skein.Workloads.Tests;

public sealed class ReadingVoteTests
{
    private readonly JobSecret secret = JobSecret.Generate();

    [Fact]
    public async Task A_rank_that_objects_waits_for_nobody_and_binds_the_others_for_one_vote()
    {
        await using var store = TcpStoreServer.Start(new IPEndPoint(IPAddress.Loopback, 0), secret);

        Assert.Equal("small", await ReadingVote.FindObstacleAsync(Place(store, 1), "small"));
        Assert.Equal("small", await ReadingVote.FindObstacleAsync(Place(store, 0), null));

        string?[] next = await Task.WhenAll(Enumerable.Range(0, 2).Select(rank => ReadingVote.FindObstacleAsync(Place(store, rank), null)));
        Assert.All(next, Assert.Null);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_rank_that_accepts_no_connection_is_an_obstacle()
    {
        CancellationToken token = TestContext.Current.CancellationToken;
        await using var store = TcpStoreServer.Start(new IPEndPoint(IPAddress.Loopback, 0), secret);
        await using RankMembership deaf = await RankMembership.JoinAsync(Place(store, 1) with { JobId = "job-reading" }, token);
        await store.Store.SetAsync("job-reading/0/objection/1", ReadOnlyMemory<byte>.Empty, token);

        Assert.StartsWith("rank 0 cannot connect to rank 1", await ReadingVote.FindObstacleAsync(Place(store, 0), null));
    }

    private ProcessGroupOptions Place(TcpStoreServer store, int rank) => new()
    {
        Rank = rank,
        LocalRank = rank,
        WorldSize = 2,
        LocalWorldSize = 2,
        JobId = "job",
        Secret = secret,
        MasterPort = store.Endpoint.Port,
        StoreHostedByLauncher = true,
    };
}
