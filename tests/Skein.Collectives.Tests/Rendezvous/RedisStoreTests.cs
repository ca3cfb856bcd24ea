using System.Diagnostics;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.TestKit;
using StackExchange.Redis;

namespace Skein.Collectives.Tests.Rendezvous;

/// <summary>Against a real server, one for the class; each test has its own job id.</summary>
[Trait("Tier", "Full")]
public sealed class RedisStoreTests(RedisServer server) : StoreContract, IClassFixture<RedisServer>
{
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(20);
    private readonly string job = Guid.NewGuid().ToString("N");

    protected override async Task<(Store First, Store Second)> OpenAsync()
    {
        server.SkipIfMissing();
        return (await ConnectAsync(job), await ConnectAsync(job));
    }

    [Fact]
    public async Task Jobs_do_not_see_each_others_keys()
    {
        await using RedisStore one = await ConnectAsync(job + "-1");
        await using RedisStore two = await ConnectAsync(job + "-2");
        await one.SetAsync("key", new byte[1]);
        Assert.True(await two.CompareAndSetAsync("key", null, new byte[2]));
        Assert.Equal(new byte[1], await one.GetAsync("key", TimeSpan.Zero));
    }

    [Fact]
    public async Task Keys_expire_after_30_days()
    {
        await using RedisStore store = await ConnectAsync(job);
        await store.SetAsync("set", new byte[1]);
        await store.AddAsync("add", 1);
        await store.CompareAndSetAsync("swap", null, new byte[1]);
        await using ConnectionMultiplexer redis = await ConnectionMultiplexer.ConnectAsync(server.Configuration);
        foreach (string key in new[] { "set", "add", "swap" })
        {
            TimeSpan? left = await redis.GetDatabase().KeyTimeToLiveAsync($"skein:{job}:{key}");
            Assert.InRange(left!.Value, TimeSpan.FromDays(29.9), TimeSpan.FromDays(30));
        }
    }

    [Fact]
    public async Task A_job_joins_past_what_earlier_ones_left_under_its_id_and_leaves_nothing_itself()
    {
        server.SkipIfMissing();
        await using (RedisStore earlier = await ConnectAsync(job))
        {
            // Of a job of this version that was killed, and of one before: addresses at which nobody listens any more.
            var dead = new RankAddress("host", "127.0.0.1", 1);
            foreach (int rank in new[] { 0, 1 })
            {
                await earlier.SetAsync($"{job}/0/rank/{rank}", dead.Encode());
                await earlier.SetAsync($"{job}-0123456789abcdef/0/rank/{rank}", dead.Encode());
            }

            await earlier.SetAsync($"{job}/join/1", "feed"u8.ToArray());
            await earlier.SetAsync($"{job}/joined/feed", "0123456789abcdef"u8.ToArray());
        }

        float[] sums = await Task.WhenAll(Enumerable.Range(0, 2).Select(rank => Task.Run(async () =>
        {
            await using ProcessGroup group = await JoinAsync(server, rank);
            float[] buffer = [rank + 1];
            group.AllReduce(buffer.AsSpan());
            return buffer[0];
        })));
        Assert.Equal([3f, 3f], sums);

        await using ConnectionMultiplexer redis = await ConnectionMultiplexer.ConnectAsync(server.Configuration);
        string[] left = [.. redis.GetServer(server.Address).Keys(pattern: $"skein:{job}:*")
            .Select(key => $"{key}"[$"skein:{job}:{job}".Length..]).Order(StringComparer.Ordinal)];
        // Rank 0 may have found the earlier job's request first, answered it, and deleted that at the end.
        Assert.Equal(
            ["-0123456789abcdef/0/rank/0", "-0123456789abcdef/0/rank/1", "/0/rank/0", "/0/rank/1"], left.Except(["/joined/feed"]));
    }

    [Fact]
    public async Task A_rank_may_join_again_before_its_former_group_has_ended()
    {
        server.SkipIfMissing();
        await using RedisStore store = await ConnectAsync(job);
        ProcessGroup[] former = await Task.WhenAll(Enumerable.Range(0, 2).Select(rank => Task.Run(() => JoinAsync(server, rank))));
        Task<ProcessGroup> first = Task.Run(() => JoinAsync(server, 1));
        await store.GetAsync($"{job}/join/1", Patience);
        await Task.WhenAll(former.Select(group => group.DisposeAsync().AsTask()));
        ProcessGroup[] next = await Task.WhenAll(Task.Run(() => JoinAsync(server, 0)), first).WaitAsync(Patience);
        await Task.WhenAll(next.Select(group => group.DisposeAsync().AsTask()));
    }

    [Fact]
    public async Task Ranks_that_have_met_go_on_when_the_server_is_flushed_and_then_killed()
    {
        await using var own = new RedisServer();
        await own.InitializeAsync();
        own.SkipIfMissing();
        ProcessGroup[] ranks = await Task.WhenAll(Enumerable.Range(0, 2).Select(rank => Task.Run(() => JoinAsync(own, rank))));
        await Task.WhenAll(ranks.Select(rank => Task.Run(() => Sum(rank))));
        await using (ConnectionMultiplexer redis = await ConnectionMultiplexer.ConnectAsync($"{own.Configuration},allowAdmin=true"))
        {
            await redis.GetServer(own.Address).FlushAllDatabasesAsync();
        }

        await Task.WhenAll(ranks.Select(rank => Task.Run(() => Sum(rank))));
        own.Kill();
        await Task.WhenAll(ranks.Select(rank => Task.Run(() => Sum(rank))));
        await Task.WhenAll(ranks.Select(rank => rank.DisposeAsync().AsTask())).WaitAsync(Patience);

        static void Sum(ProcessGroup group)
        {
            float[] buffer = [group.Rank + 1];
            group.AllReduce(buffer.AsSpan());
            Assert.Equal(3, buffer[0]);
        }
    }

    [Fact]
    public async Task What_the_server_refuses_names_it_and_the_setting()
    {
        server.SkipIfMissing();
        await using ConnectionMultiplexer redis = await ConnectionMultiplexer.ConnectAsync($"{server.Configuration},allowAdmin=true");
        await redis.GetServer(server.Address).ExecuteAsync(
            "ACL", "SETUSER", "reader", "on", ">reads-only-00", "~*", "+@read", "+@connection");
        await using RedisStore store = await RedisStore.ConnectAsync($"{server.Address},user=reader,password=reads-only-00", job, Patience);
        var error = await Assert.ThrowsAsync<RendezvousException>(() => store.SetAsync("key", new byte[1]));
        Assert.Contains($"the Redis store at {server.Address} refused a request: NOPERM", error.Message);
        Assert.Contains("SKEIN_REDIS_STORE", error.Message);
    }

    [Fact]
    public async Task A_wrong_password_is_an_error_that_does_not_show_it()
    {
        const string Wrong = "hunter2hunter2";
        var error = await Assert.ThrowsAsync<RendezvousException>(
            () => RedisStore.ConnectAsync($"{server.Address},password={Wrong}", job, TimeSpan.FromHours(1)).WaitAsync(Patience));
        Assert.Contains("AuthenticationFailure", error.Message);
        Assert.DoesNotContain(Wrong, error.ToString());
        Assert.Contains(server.Address, error.Message);
        Assert.Contains("SKEIN_REDIS_STORE", error.Message);
    }

    [Fact]
    public async Task A_server_that_is_not_there_is_named_within_the_timeout()
    {
        int port = LoopbackPorts.Free();
        long start = Stopwatch.GetTimestamp();
        var error = await Assert.ThrowsAsync<RendezvousException>(
            () => RedisStore.ConnectAsync($"127.0.0.1:{port}", job, TimeSpan.FromSeconds(1)));
        Assert.Contains($"127.0.0.1:{port}", error.Message);
        Assert.InRange(Stopwatch.GetElapsedTime(start), TimeSpan.FromSeconds(0.9), TimeSpan.FromSeconds(10));
    }

    [Theory]
    [InlineData("memcached://user:hunter2@127.0.0.1:1")]
    [InlineData("example.com,nonsense=hunter2")]
    [InlineData("password=hunter2")]
    public async Task A_bad_configuration_is_an_error_that_does_not_show_it(string configuration)
    {
        var error = await Assert.ThrowsAsync<RendezvousException>(() => RedisStore.ConnectAsync(configuration, job, Patience));
        Assert.DoesNotContain("hunter2", error.ToString());
        Assert.Contains("expected host:port", error.Message);
    }

    [Fact]
    public async Task When_the_server_is_killed_calls_fail_and_name_it()
    {
        await using var own = new RedisServer();
        await own.InitializeAsync();
        await using RedisStore store = await RedisStore.ConnectAsync(own.Configuration, job, TimeSpan.FromSeconds(1));
        await store.SetAsync("key", new byte[1]);
        Task<byte[]> waiting = store.GetAsync("never", TimeSpan.FromHours(1));
        own.Kill();
        var error = await Assert.ThrowsAsync<PeerLostException>(() => waiting.WaitAsync(Patience));
        Assert.Contains(own.Address, error.Message);
        Assert.DoesNotContain(own.Password, error.ToString());
        await Assert.ThrowsAsync<PeerLostException>(() => store.SetAsync("key", new byte[1]).WaitAsync(Patience));
    }

    private Task<RedisStore> ConnectAsync(string jobId) => RedisStore.ConnectAsync(server.Configuration, jobId, Patience);

    private Task<ProcessGroup> JoinAsync(RedisServer at, int rank) => ProcessGroup.InitializeAsync(new ProcessGroupOptions
    {
        Rank = rank,
        WorldSize = 2,
        LocalRank = rank,
        LocalWorldSize = 2,
        JobId = job,
        RedisStore = at.Configuration,
        Secret = JobSecret.FromHex("000102030405060708090a0b0c0d0e0f"),
        Transport = TransportKind.Tcp,
        Timeout = Patience,
    });
}
