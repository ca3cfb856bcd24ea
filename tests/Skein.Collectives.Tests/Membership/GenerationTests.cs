using System.Net;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.Collectives.Tests.Rendezvous;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Membership;

/// <summary>In the memory of a process, on a launcher's store and on Redis alike.</summary>
[Trait("Tier", "Full")]
public sealed class GenerationTests(RedisServer redis) : IClassFixture<RedisServer>, IAsyncLifetime
{
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(30);
    private readonly string job = Guid.NewGuid().ToString("N");
    private readonly List<IAsyncDisposable> opened = [];
    private Func<Task<Store>> open = null!;

    public ValueTask InitializeAsync() => ValueTask.CompletedTask;

    public async ValueTask DisposeAsync()
    {
        opened.Reverse();
        foreach (IAsyncDisposable one in opened) await one.DisposeAsync();
    }

    [Theory]
    [InlineData("memory")]
    [InlineData("tcp")]
    [InlineData("redis")]
    public async Task Ranks_that_enter_once_form_the_first(string kind)
    {
        Use(kind);
        Generation[] all = await Task.WhenAll(Enumerable.Range(0, 5).Select(rank => JoinAsync(rank, 5, port: 100 + rank)));
        foreach (Generation one in all)
        {
            Assert.Equal((0, $"{job}/0"), (one.Number, one.Name));
            Assert.Equal([100, 101, 102, 103, 104], one.Addresses.Select(address => address.Port));
        }
    }

    [Fact]
    public Task Every_rank_names_a_wrong_world_size_without_waiting_for_the_timeout()
    {
        return Task.WhenAll(
            JoinInOrderAsync((1, 2), (0, 3), (2, 3)),
            JoinInOrderAsync((2, 3), (1, 2), (0, 3)),
            JoinInOrderAsync((0, 2), (1, 3), (2, 3)),
            JoinInOrderAsync((1, 4), (0, 3), (2, 3)));

        static async Task JoinInOrderAsync(params (int Rank, int WorldSize)[] ranks)
        {
            await using var store = new InProcessStore();
            var options = new ProcessGroupOptions { JobId = $"{Guid.NewGuid():N}", Secret = JobSecret.Generate(), Timeout = Patience };
            string arrivals = Generation.ArrivalsKey(Generation.NameOf(options.JobId, 0));
            List<Task> joins = [];
            foreach ((int rank, int size) in ranks)
            {
                joins.Add(ProcessGroup.InitializeAsync(
                    options with { Rank = rank, WorldSize = size, LocalWorldSize = size, Store = store }));
                await Poll.UntilAsync(async () => joins[^1].IsCompleted || await store.AddAsync(arrivals, 0) >= joins.Count);
            }

            foreach (Task join in joins)
            {
                SkeinException error = await Assert.ThrowsAnyAsync<SkeinException>(() => join);
                Assert.Contains("was started with WORLD_SIZE=", error.Message);
            }
        }
    }

    [Theory]
    [InlineData("memory")]
    [InlineData("tcp")]
    [InlineData("redis")]
    public async Task Survivors_and_newcomers_meet_in_the_next_whoever_comes_first(string kind)
    {
        Use(kind);
        await Task.WhenAll(Enumerable.Range(0, 3).Select(rank => JoinAsync(rank, 3, 100 + rank)));
        foreach (int[] order in new int[][] { [0, 1, 2], [2, 1, 0], [1, 0, 2] })
        {
            var joins = new List<Task<Generation>>();
            foreach (int rank in order)
            {
                joins.Add(JoinAsync(rank, 3, 200 + rank));
                await EnteredAsync(rank, 200 + rank);
            }

            Generation[] all = await Task.WhenAll(joins);
            Assert.Single(all.Select(one => one.Number).Distinct());
            Assert.All(all, one => Assert.Equal([200, 201, 202], one.Addresses.Select(address => address.Port)));
        }

        Assert.Equal(3, await Generation.ReadCurrentNumberAsync(await open(), job, CancellationToken.None));
    }

    [Theory]
    [InlineData("memory")]
    [InlineData("tcp")]
    [InlineData("redis")]
    public async Task A_process_that_ended_before_all_had_entered_is_replaced_by_its_successor(string kind)
    {
        Use(kind);
        Task<Generation> first = JoinAsync(0, 3, 100);
        Store store = await open();
        Assert.True(await store.CompareAndSetAsync($"{job}/0/rank/1", null, Address(101).Encode()));
        await store.AddAsync($"{job}/0/entered", 1);
        Task<Generation> successor = JoinAsync(1, 3, 201);
        // Else the last rank may complete the generation of the one that has ended.
        await EnteredAsync(1, 201);
        Generation[] all = await Task.WhenAll(first, successor, JoinAsync(2, 3, 102));
        Assert.All(all, one => Assert.Equal(1, one.Number));
        Assert.All(all, one => Assert.Equal([100, 201, 102], one.Addresses.Select(address => address.Port)));
    }

    [Theory]
    [InlineData("memory")]
    [InlineData("tcp")]
    [InlineData("redis")]
    public async Task The_latest_process_of_a_rank_is_found_until_the_rank_has_ended_for_good(string kind)
    {
        Use(kind);
        Store store = await open();
        Store another = await open();
        Task<(long Number, RankAddress Address)?> first = Generation.FindAsync(another, job, 1, Patience, CancellationToken.None);
        for (int number = 0; number < 3; number++) await EnterAsync(1, number);
        Assert.NotNull(await first);
        // Each time that somebody was started again a generation has begun, also for those who come first.
        await EnterAsync(0, 2);
        await Generation.LeaveAsync(store, job, 1, 2, CancellationToken.None);
        Assert.Null(await Generation.FindAsync(store, job, 1, TimeSpan.Zero, CancellationToken.None));

        async Task EnterAsync(int rank, long number)
        {
            RankAddress address = Address(100 + (10 * rank) + (int)number);
            Assert.Equal(number, await Generation.EnterAsync(store, job, rank, address, CancellationToken.None));
            Assert.Equal((number, address), await Generation.FindAsync(another, job, rank, TimeSpan.Zero, CancellationToken.None));
        }
    }

    [Fact]
    public async Task Of_two_processes_with_one_rank_the_earlier_says_so()
    {
        Use("memory");
        Task<Generation> earlier = JoinAsync(1, 2, 101);
        Task<Generation> later = JoinAsync(1, 2, 201);
        var error = await Assert.ThrowsAsync<RendezvousException>(() => earlier);
        MessageAssert.Names("another process…rank 1", error.Message);
        Assert.Equal([100, 201], (await JoinAsync(0, 2, 100)).Addresses.Select(address => address.Port));
        Assert.Equal(1, (await later).Number);
    }

    [Fact]
    public async Task Whoever_waits_for_a_rank_that_will_not_come_hears_of_it_also_in_a_later_generation()
    {
        Use("memory");
        Store store = await open();
        await Task.WhenAll(JoinAsync(0, 2, 100), JoinAsync(1, 2, 101));
        await Roster.ReportGoneAsync(store, job, 1, "exited with code 0");
        Task<Generation> waiting = JoinAsync(0, 2, 200);
        await EnteredAsync(0, 200);
        await Roster.ReportGoneAsync(store, job, 1, "exited with code 3");
        var error = await Assert.ThrowsAsync<PeerLostException>(() => waiting);
        Assert.Equal("rank 1 exited with code 3 before it joined the job", error.Message);
        Assert.True(await Roster.HasJoinedAsync(store, job, 1));
        Assert.False(await Roster.HasJoinedAsync(store, job, 2));
    }

    [Theory]
    [InlineData("memory")]
    [InlineData("tcp")]
    [InlineData("redis")]
    public async Task Of_a_process_that_registers_and_the_news_of_its_end_the_first_counts(string kind)
    {
        Use(kind);
        (Store coordinator, Store launcher) = (await open(), await open());
        Task<string?> first = Roster.AwaitAsync(coordinator, job, 0, Patience);
        Assert.Null(await Roster.EnterAsync(coordinator, job, 0, "process 7"));
        await Roster.ReportGoneAsync(launcher, job, 0, "exited with code 1");
        Assert.Null(await first);
        Assert.Null(await Roster.AwaitAsync(coordinator, job, 0, TimeSpan.Zero));

        foreach (int rank in new[] { 1, 2 })
        {
            Task<string?> waiting = Roster.AwaitAsync(coordinator, job, rank, Patience);
            await Roster.ReportGoneAsync(launcher, job, rank, $"exited with code {rank}");
            Assert.Equal($"exited with code {rank}", await waiting);
            Assert.Equal($"exited with code {rank}", await Roster.EnterAsync(coordinator, job, rank, "process 8"));
        }
    }

    [Fact]
    public async Task Whoever_does_not_come_in_time_is_named()
    {
        Use("memory");
        Task<Generation> one = JoinAsync(2, 4, 102);
        var error = await Assert.ThrowsAsync<MissingRankException>(
            async () =>
                await Generation.JoinAsync(await open(), job, 0, 4, Address(100), TimeSpan.FromMilliseconds(50), CancellationToken.None));
        Assert.Equal(1, error.Rank);
        await Task.WhenAll(JoinAsync(1, 4, 101), JoinAsync(3, 4, 103), JoinAsync(0, 4, 200), one);
        Assert.Equal(1, (await one).Number);
    }

    [Fact]
    public async Task No_generation_forms_with_a_rank_that_has_given_up()
    {
        Use("memory");
        using var givingUp = new CancellationTokenSource();
        Task<Generation> early = JoinAsync(1, 2, 101, givingUp.Token);
        await givingUp.CancelAsync();
        await Assert.ThrowsAnyAsync<OperationCanceledException>(() => early);
        Generation[] all = await Task.WhenAll(JoinAsync(0, 2, 100), JoinAsync(1, 2, 201));
        Assert.All(all, one => Assert.Equal([100, 201], one.Addresses.Select(address => address.Port)));
    }

    [Theory]
    [InlineData(1)]
    [InlineData(2)]
    [InlineData(3)]
    public async Task Whatever_the_order_of_losses_and_restarts_all_end_in_one_generation(int seed)
    {
        Use("memory");
        const int Ranks = 6;
        var random = new Random(seed);
        var joins = new Task<Generation>[Ranks];
        var latest = new int[Ranks];
        var processes = new CancellationTokenSource[Ranks];
        for (int i = 0; i < 200; i++)
        {
            int rank = random.Next(Ranks);
            await StartAsync(rank, 1000 * (rank + 1) + i);
        }

        // A generation may form with processes that have ended since: whoever finds that out joins again.
        await Task.WhenAll(processes.Select(process => process?.CancelAsync() ?? Task.CompletedTask));
        await Task.WhenAll(joins.Select(join => Task.WhenAny(join ?? Task.CompletedTask)));
        for (int rank = 0; rank < Ranks; rank++) latest[rank] = 10 + rank;
        Generation[] all = await Task.WhenAll(Enumerable.Range(0, Ranks).Select(MeetAsync)).WaitAsync(Patience);
        Assert.Single(all.Select(one => one.Name).Distinct());

        async Task<Generation> MeetAsync(int rank)
        {
            while (true)
            {
                Generation one = await JoinAsync(rank, Ranks, latest[rank]);
                if (latest.SequenceEqual(one.Addresses.Select(address => address.Port))) return one;
            }
        }

        async Task StartAsync(int rank, int port)
        {
            if (processes[rank] is { } earlier)
            {
                await earlier.CancelAsync();
                await Task.WhenAny(joins[rank]);
                earlier.Dispose();
            }

            processes[rank] = new CancellationTokenSource();
            joins[rank] = JoinAsync(rank, Ranks, port, processes[rank].Token);
        }
    }

    [Theory]
    [InlineData(1)]
    [InlineData(0)]
    [InlineData(0, 2)]
    public async Task Processes_that_survive_a_loss_meet_those_that_are_started_again(params int[] killed)
    {
        string file = Path.Combine(Path.GetTempPath(), $"skein-test-{job}");
        await using RankProcesses ranks = RankProcesses.Start(3, TransportKind.Auto, Patience, "meet-again-until", file);
        ranks.WaitForAll("running", Patience);
        foreach (int rank in killed) ranks.Kill(rank);
        foreach (int rank in killed) await ranks.RestartAsync(rank);
        ranks.WaitForAll("running", Patience);
        await File.WriteAllTextAsync(file, "");
        try
        {
            foreach (RankOutcome outcome in await ranks.WaitForExitAsync(Patience))
            {
                Assert.Equal(0, outcome.ExitCode);
                Assert.Contains("checked", outcome.Output, StringComparison.Ordinal);
            }
        }
        finally
        {
            File.Delete(file);
        }
    }

    private static RankAddress Address(int port) => new("host", "127.0.0.1", port);

    private void Use(string kind)
    {
        switch (kind)
        {
            case "memory":
                Store shared = Keep(new InProcessStore());
                open = () => Task.FromResult(shared);
                break;
            case "tcp":
                JobSecret secret = JobSecret.Generate();
                TcpStoreServer server = Keep(TcpStoreServer.Start(new IPEndPoint(IPAddress.Loopback, 0), secret));
                open = async () => Keep(await TcpStore.ConnectAsync("127.0.0.1", server.Endpoint.Port, secret, Patience));
                break;
            default:
                redis.SkipIfMissing();
                open = async () => Keep(await RedisStore.ConnectAsync(redis.Configuration, job, Patience));
                break;
        }
    }

    private T Keep<T>(T one) where T : IAsyncDisposable
    {
        lock (opened) opened.Add(one);
        return one;
    }

    private async Task<Generation> JoinAsync(int rank, int worldSize, int port, CancellationToken cancellationToken = default) =>
        await Generation.JoinAsync(await open(), job, rank, worldSize, Address(port), Patience, cancellationToken);

    // Until the process with that port is in the current generation.
    private async Task EnteredAsync(int rank, int port)
    {
        Store store = await open();
        byte[] expected = Address(port).Encode();
        using var limit = new CancellationTokenSource(Patience);
        while (true)
        {
            long number = await Generation.ReadCurrentNumberAsync(store, job, limit.Token);
            string? entry = await store.TryReadAsync($"{job}/{number}/rank/{rank}", limit.Token);
            if (entry is not null && System.Text.Encoding.UTF8.GetBytes(entry).AsSpan().SequenceEqual(expected)) return;
            await Task.Yield();
        }
    }
}
