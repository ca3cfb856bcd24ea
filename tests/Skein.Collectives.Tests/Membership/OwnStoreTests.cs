using System.Collections.Concurrent;
using Skein.Collectives.Rendezvous;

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
            await using ProcessGroup group = await ProcessGroup.JoinAsync(options with { Rank = rank }, stores[rank], default);
            Assert.Equal((rank, Ranks), (group.Rank, group.WorldSize));
        }))).WaitAsync(TimeSpan.FromMinutes(1));

        Assert.Equal(3, stores.Max(static store => store.Keys.Count(static key => key.Contains("/world/", StringComparison.Ordinal))));
    }

    [Theory]
    [InlineData("0 0 a|10.0.0.1|7\n2 1 a|10.0.0.1|8\n3 0 b|10.0.0.2|7")]
    [InlineData("0 0 a|10.0.0.1|7\n2 1 ||8\n3 0 b|10.0.0.2|7")]
    public async Task A_launcher_reads_the_rosters_of_released_and_current_workers(string roster)
    {
        await using var store = new OwnStore(new InProcessStore());
        await Generation.EndAsync(store, "job/0", roster, default);

        Assert.Equal([(0, 0), (2, 1), (3, 0)], await Roster.ProcessesAsync(store, "job"));
        Assert.Equal(new RankAddress("a", "10.0.0.1", 8), Entrant.ReadAll(roster)[1].Address);
    }

    private sealed class OwnStore(Store inner) : Store
    {
        public ConcurrentQueue<string> Keys { get; } = [];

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

        public override ValueTask DisposeAsync() => inner.DisposeAsync();

        private string Record(string key)
        {
            Keys.Enqueue(key);
            return key;
        }
    }
}
