using System.Collections.Concurrent;
using Microsoft.Extensions.Time.Testing;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Membership;

/// <summary>Processes of one elastic job that come, end and fall silent at random, as their memberships in a common store see it.</summary>
public sealed class ElasticMeetingTests : IAsyncDisposable
{
    private const int Rounds = 5;

    // A process counts as silent after a second.
    private static readonly TimeSpan Timeout = TimeSpan.FromSeconds(150);

    private readonly FakeTimeProvider clock = new();
    private readonly InProcessStore store = new();
    private readonly JobSecret secret = JobSecret.Generate();
    private readonly ConcurrentQueue<((int Process, int Restarts) One, RankMembership Member)> opened = [];
    private readonly ConcurrentDictionary<(int Process, int Restarts), Task<Generation>> waiting = [];
    private readonly ConcurrentDictionary<long, string> outcomes = [];

    public async ValueTask DisposeAsync()
    {
        foreach ((_, RankMembership member) in opened) await member.DisposeAsync();
        await store.DisposeAsync();
    }

    [Theory]
    [InlineData(1, 1, 4, 1, 3)]
    [InlineData(2, 2, 5, 1, 5)]
    [InlineData(3, 2, 4, 1, 6)]
    [InlineData(4, 2, 6, 2, 5)]
    [InlineData(5, 3, 6, 3, 7)]
    [InlineData(6, 1, 8, 1, 8)]
    [InlineData(7, 4, 8, 4, 8)]
    [InlineData(8, 1, 3, 1, 6)]
    [Trait("Tier", "Full")]
    public async Task Each_generation_has_one_outcome_of_a_size_that_may_be_and_every_survivor_in_it(
        int seed, int min, int max, int multiple, int processes)
    {
        var random = new Random(seed);
        var size = new ElasticSize(min, max) { Multiple = multiple };
        HashSet<(int Process, int Restarts)> living = [.. Enumerable.Range(0, processes).Select(static process => (process, 0))];
        (int Process, int Restarts)[] survivors = [];
        List<(int Process, int Restarts)> away = [];
        for (int round = 0; round < Rounds; round++)
        {
            foreach ((int Process, int Restarts) one in living.OrderBy(_ => random.Next()))
            {
                if (!waiting.ContainsKey(one)) waiting[one] = EnterAsync(one, size, processes);
            }

            Generation formed = await await AdvanceUntilAsync(Task.WhenAny(waiting.Values));
            (int Process, int Restarts)[] ranks = [.. living.Where(one => formed.Processes.Contains(one.Process)).Order()];
            await Task.WhenAll(ranks.Select(rank => waiting[rank])).WaitAsync(Timeout);
            Assert.Equal(formed.Processes, ranks.Select(static rank => rank.Process));
            Assert.InRange(ranks.Length, min, max);
            Assert.Equal(0, ranks.Length % multiple);
            Assert.Equal(Math.Min(survivors.Length, ranks.Length), survivors.Intersect(ranks).Count());

            var silent = new List<(int Process, int Restarts)>();
            foreach ((int Process, int Restarts) rank in ranks)
            {
                waiting.Remove(rank, out _);
                bool isReported = random.Next(2) == 0;
                if (random.Next(3) != 0) continue;
                living.Remove(rank);
                await EndAsync(rank, isReported);
                if (isReported) living.Add((rank.Process, rank.Restarts + 1));
                else silent.Add(rank);
            }

            survivors = [.. ranks.Where(living.Contains)];
            away.ForEach(one => living.Add(one));
            away = silent;
            // Without them nothing would go on: neither what they have learned, nor a job of too few.
            if (survivors.Length > 0 && size.RanksOf(living.Count) > 0) continue;
            away.ForEach(one => living.Add(one));
            away = [];
        }
    }

    [Fact]
    public async Task Who_was_only_silent_comes_back_in()
    {
        var size = new ElasticSize(1, 3);
        (int, int)[] all = [(0, 0), (1, 0), (2, 0)];
        Generation[] first = await Task.WhenAll(all.Select(one => EnterAsync(one, size, 3))).WaitAsync(Timeout);
        Assert.All(first, static one => Assert.Equal([0, 1, 2], one.Processes));
        await EndAsync((2, 0), isReported: false);
        Generation[] second = await AdvanceUntilAsync(Task.WhenAll(all[..2].Select(one => EnterAsync(one, size, 3))));
        Assert.All(second, static one => Assert.Equal([0, 1], one.Processes));
        Generation[] third = await Task.WhenAll(all.Reverse().Select(one => EnterAsync(one, size, 3))).WaitAsync(Timeout);
        Assert.All(third, static one => Assert.Equal([0, 1, 2], one.Processes));
    }

    [Fact]
    public async Task Whoever_is_left_out_does_not_have_the_last_copy_of_a_part()
    {
        var size = new ElasticSize(2, 4) { Multiple = 2 };
        await Task.WhenAll(Enumerable.Range(0, 4).Select(process => EnterAsync((process, 0), size, 4))).WaitAsync(Timeout);
        await EndAsync((1, 0), isReported: true);
        // 0 and 2 have the first part of a model, and 3 alone the second.
        Task<Generation>[] left = [.. new[] { 0, 2, 3 }.Select(process => EnterAsync((process, 0), size, 4))];
        Generation formed = await left[0].WaitAsync(Timeout);
        Assert.Equal([0, 3], formed.Processes);
    }

    [Fact]
    public async Task Who_has_a_successor_stays_out()
    {
        await Roster.CountStartAsync(store, "job", 0);
        Assert.Equal(1, await Roster.CountStartAsync(store, "job", 0));
        var options = new ProcessGroupOptions { JobId = "job", Secret = secret, Store = store, Elastic = new ElasticSize(1, 2) };
        using var limit = new CancellationTokenSource(Timeout);

        var error = await Assert.ThrowsAsync<RendezvousException>(() => ProcessGroup.InitializeAsync(options, limit.Token));

        MessageAssert.Names("process 0…replaced", error.Message);
    }

    // Each step sends the heartbeats that are due, so no living process falls silent on a busy machine.
    private Task<T> AdvanceUntilAsync<T>(Task<T> task) => Task.Run(async () =>
    {
        while (await Task.WhenAny(task, Task.Delay(20)) != task) clock.Advance(TimeSpan.FromMilliseconds(100));
        return await task;
    }).WaitAsync(Timeout);

    private async Task<Generation> EnterAsync((int Process, int Restarts) one, ElasticSize size, int started)
    {
        var options = new ProcessGroupOptions
        {
            Rank = one.Process,
            Restarts = one.Restarts,
            WorldSize = started,
            LocalRank = one.Process,
            LocalWorldSize = started,
            JobId = "job",
            Secret = secret,
            Elastic = size,
            Timeout = Timeout,
            Clock = clock,
        };
        RankMembership member = await RankMembership.OpenAsync(options with { Store = store }, CancellationToken.None);
        opened.Enqueue((one, member));
        (Generation generation, _) = await member.JoinGenerationAsync(CancellationToken.None);
        string outcome = string.Join(' ', generation.Addresses.Select(static address => address.Port));
        Assert.Equal(outcome, outcomes.GetOrAdd(generation.Number, outcome));
        return generation;
    }

    /// <summary>Lets a process give no more signs of life.</summary>
    private async Task EndAsync((int Process, int Restarts) one, bool isReported)
    {
        foreach ((_, RankMembership member) in opened.Where(entry => entry.One == one)) await member.DisposeAsync();
        if (isReported) await Roster.ReportEndedAsync(store, "job", one.Process, one.Restarts);
    }
}
