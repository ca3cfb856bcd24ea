using Skein.Collectives.Connections;
using Skein.Collectives.Membership;
using Skein.Training.Strategies.Gossip.Push;

namespace Skein.Training.Tests;

/// <summary>Push gossip's average and broadcast on more ranks than rank 0 serves itself.</summary>
[Trait("Tier", "Full")]
public sealed class PushAverageTests
{
    private const int World = 8, Parameters = 40_001;

    private static readonly byte[] Content = [.. Enumerable.Range(0, 1000).Select(static index => (byte)index)];

    [Fact]
    public async Task Slices_give_every_rank_the_weighted_mean_and_the_distance()
    {
        FinalAverage[] averages = await MeetAsync(TimeSpan.FromMinutes(1), static async (network, meeting) =>
        {
            await using var broadcast = new ModelBroadcast(network, meeting);
            using var exchange = new PushMixer(network, new GossipOptions(), Parameters);
            float[] values = [.. Enumerable.Range(network.Rank, Parameters).Select(static value => (float)value)];
            exchange.Sum.Reset(values, network.Rank == 0 ? 7 : 1);
            // The average then reuses this broadcast's connections.
            Assert.Equal(Content, broadcast.Run("the test", static () => Content));
            return exchange.Average(meeting, broadcast, values);
        });

        // The mean offset is (1 + ... + 7) / 14 = 2, and the ranks' squared distances from it add up to 60.
        float[] expected = [.. Enumerable.Range(2, Parameters).Select(static value => (float)value)];
        Assert.All(averages, average => Assert.Equal(expected, average.Mean));
        Assert.All(averages, static average => Assert.Equal(Math.Sqrt(60.0 * Parameters / World), average.Distance, 1e-3));
    }

    [Fact]
    public void A_rank_that_is_lost_between_slices_leaves_each_a_mean()
    {
        byte[] share = FinalAverage.EncodeContribution([2], 1);
        FinalAverage[] slices =
            [FinalAverage.OfSlice([share, FinalAverage.EncodeContribution([18], 3)], 1), FinalAverage.OfSlice([share, null], 1)];

        FinalAverage average = FinalAverage.DecodeResult(FinalAverage.EncodeResult(slices), parameters: 2, peers: 2);

        Assert.Equal([5f, 2f], average.Mean);
        Assert.Equal(0, Assert.Single(average.Participants));
    }

    [Fact]
    public void Of_1024_ranks_rank_0_collects_four_models_at_once_and_none_sends_more_than_nine()
    {
        const int Many = 1024;
        byte[][] states = [.. Enumerable.Repeat<byte[]>([ModelBroadcast.Lacking], Many)];
        int[] sent = new int[Many];
        for (int round = 0; round < 10; round++)
        {
            byte[][] answers = ModelBroadcast.PlanRound(states, Content);
            foreach (int rank in Enumerable.Range(0, Many).Where(rank => answers[rank].Length > 1))
            {
                sent[answers[rank].Length > Content.Length ? 0 : ModelBroadcast.ReadSource(answers[rank], Many)]++;
                states[rank] = [ModelBroadcast.Holding];
            }
        }

        Assert.Equal((3, 9, Many - 1), (sent[0], sent.Max(), sent.Sum()));
        Assert.Equal(4 << 24, Many * FinalAverage.SliceLength(1 << 24, Many));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_source_that_dies_or_freezes_takes_no_other_rank_with_it(bool freezes)
    {
        using var others = new CountdownEvent(World - 1);
        await MeetAsync(TimeSpan.FromSeconds(freezes ? 8 : 60), async (network, meeting) =>
        {
            if (network.Rank != 1)
            {
                await using var broadcast = new ModelBroadcast(network, meeting);
                Assert.Equal(Content, broadcast.Run("the test", static () => Content));
                return others.Signal();
            }

            var asked = new TaskCompletionSource<PeerStream>(TaskCreationOptions.RunContinuationsAsynchronously);
            network.Accept(ConnectionPurpose.Data, (_, _, stream) => Task.FromResult(asked.TrySetResult(stream)));
            meeting.RunRound("the test", [ModelBroadcast.Lacking], static _ => []);
            meeting.RunRound("the test", [ModelBroadcast.Holding], static _ => []);
            using PeerStream unanswered = await asked.Task.WaitAsync(TimeSpan.FromMinutes(1));
            if (freezes) Assert.True(others.Wait(TimeSpan.FromMinutes(1)));
            return false;
        });
    }

    private static Task<T[]> MeetAsync<T>(
        TimeSpan timeout, Func<PushNetwork, PeerExchange, Task<T>> body) => Peers.Run(World, async place =>
    {
        await using var network = new PushNetwork(await RankMembership.JoinAsync(place with { Timeout = timeout }));
        int longest = FinalAverage.MaximumLength(Parameters, World);
        await using PeerExchange meeting = place.Rank == 0
            ? new PeerExchangeServer(network, longest)
            : await PeerExchangeClient.JoinAsync(network, longest, CancellationToken.None);
        // Rounds block, which would starve the thread pool.
        return await Task.Factory.StartNew(
            () => body(network, meeting), CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default).Unwrap();
    });
}
