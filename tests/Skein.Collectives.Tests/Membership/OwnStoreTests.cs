using System.Collections.Concurrent;
using System.Reflection;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;

namespace Skein.Collectives.Tests.Membership;

public sealed class OwnStoreTests
{
    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_group_forms_on_a_store_with_only_the_public_methods_and_adds_three_requests(bool isElastic)
    {
        const int Ranks = 3;
        await using var shared = new InProcessStore();
        OwnStore[] stores = [.. Enumerable.Range(0, Ranks).Select(_ => new OwnStore(shared))];
        var options = new ProcessGroupOptions
        {
            WorldSize = Ranks,
            LocalWorldSize = Ranks,
            JobId = $"own-{Guid.NewGuid():N}",
            Secret = JobSecret.Generate(),
            Elastic = isElastic ? new ElasticSize(Ranks, Ranks) : null,
            Timeout = TimeSpan.FromMinutes(25),
        };

        await Task.WhenAll(Enumerable.Range(0, Ranks).Select(rank => Task.Run(async () =>
        {
            await using ProcessGroup group = await ProcessGroup.InitializeAsync(options with { Rank = rank, Store = stores[rank] });
            Assert.Equal((rank, Ranks), (group.Rank, group.WorldSize));
        }))).WaitAsync(TimeSpan.FromMinutes(1));

        Assert.Equal(3, stores.Max(static store => store.Keys.Count(static key => key.Contains("/world/", StringComparison.Ordinal))));
    }

    // These tests see internal members, so they would compile even if a user's subclass could not.
    [Fact]
    public void A_store_has_no_abstract_member_that_a_user_cannot_see() => Assert.DoesNotContain(
        typeof(Store).GetMethods(BindingFlags.Instance | BindingFlags.NonPublic), static method => method.IsAbstract);

    [Fact]
    public async Task Fixed_jobs_of_one_id_follow_each_other_on_a_store_that_stays_open()
    {
        await using var store = new OwnStore(new InProcessStore());
        var options = new ProcessGroupOptions { Store = store, Secret = JobSecret.Generate(), Transport = TransportKind.Tcp };

        Assert.Equal(6, await SumAsync(options with { WorldSize = 3 }, 0, 1, 2));
        Assert.Equal(3, await SumAsync(options with { WorldSize = 2 }, 0, 1));
        Assert.False(store.IsDisposed);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task An_elastic_job_regroups_without_its_first_rank()
    {
        await using var store = new OwnStore(new InProcessStore());
        var options = new ProcessGroupOptions
        {
            Store = store,
            Secret = JobSecret.Generate(),
            Transport = TransportKind.Tcp,
            WorldSize = 3,
            Elastic = new ElasticSize(3, 3),
        };
        Assert.Equal(6, await SumAsync(options, 0, 1, 2));

        await Roster.ReportEndedAsync(store, options.JobId, process: 0, restarts: 0);

        Assert.Equal(5, await SumAsync(options with { Elastic = new ElasticSize(2, 3) }, 1, 2));
    }

    [Theory]
    [InlineData("0 0 a|10.0.0.1|7\n2 1 a|10.0.0.1|8\n3 0 b|10.0.0.2|7")]
    [InlineData("0 0 a|10.0.0.1|7\n2 1 ||8\n3 0 b|10.0.0.2|7")]
    public async Task A_launcher_reads_the_rosters_of_released_and_current_workers(string roster)
    {
        await using var store = new OwnStore(new InProcessStore());
        await Generation.TrySetOutcomeAsync(store, "job/0", roster, default);

        Assert.Equal([(0, 0), (2, 1), (3, 0)], await Roster.ProcessesAsync(store, "job"));
        Assert.Equal(new RankAddress("a", "10.0.0.1", 8), Entrant.ParseRoster(roster)[1].Address);
    }

    /// <summary>Forms a group in which each process contributes its number plus one to a sum.</summary>
    private static async Task<int> SumAsync(ProcessGroupOptions options, params int[] processes)
    {
        int[] sums = await Task.WhenAll(processes.Select(process => Task.Run(async () =>
        {
            await using ProcessGroup group = await ProcessGroup.InitializeAsync(options with { Rank = process });
            int[] sum = [process + 1];
            await group.AllReduceAsync<int>(sum);
            return sum[0];
        })));
        return Assert.Single(sums.Distinct());
    }

    private sealed class OwnStore(Store inner) : Store
    {
        public ConcurrentQueue<string> Keys { get; } = [];

        public bool IsDisposed { get; private set; }

        public override Task SetAsync(string key, ReadOnlyMemory<byte> value, CancellationToken cancellationToken = default) =>
            inner.SetAsync(Record(key), value, cancellationToken);

        public override Task<byte[]> GetAsync(string key, TimeSpan timeout, CancellationToken cancellationToken = default) =>
            inner.GetAsync(Record(key), timeout, cancellationToken);

        public override Task<long> AddAsync(string key, long delta, CancellationToken cancellationToken = default) =>
            inner.AddAsync(Record(key), delta, cancellationToken);

        public override Task<bool> CompareAndSetAsync(
            string key, ReadOnlyMemory<byte>? expected, ReadOnlyMemory<byte> desired, CancellationToken cancellationToken = default) =>
            inner.CompareAndSetAsync(Record(key), expected, desired, cancellationToken);

        public override Task<bool> DeleteAsync(string key, CancellationToken cancellationToken = default) =>
            inner.DeleteAsync(Record(key), cancellationToken);

        public override ValueTask DisposeAsync()
        {
            IsDisposed = true;
            return inner.DisposeAsync();
        }

        private string Record(string key)
        {
            Keys.Enqueue(key);
            return key;
        }
    }
}
