using Skein.Collectives.Operations;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Transports;

[Collection(nameof(RunsAlone))]
[Trait("Tier", "Full")]
[Trait("Platform", "Linux")]
public sealed class RelayedAllToAllTests
{
    private const int World = 67;

    [Fact]
    public void Many_ranks_exchange_parts_over_few_sockets_and_name_a_wrong_count()
    {
        int before = CountDescriptors(), during = 0;
        using var allChecked = new Barrier(World, _ => during = CountDescriptors());
        Exception?[] errors = Ranks.Outcomes(World, TransportKind.Tcp, group =>
        {
            ExchangeEqualParts(group);
            ExchangeUnequalParts(group);
            ExchangeLimitedParts(group);
            Assert.True(allChecked.SignalAndWait(Ranks.JobTimeout));

            int[] ones = ByRank(static _ => 1), sent = ByRank(to => group.Rank == 3 && to == 40 ? 2 : 1);
            group.AllToAll<int>(new int[sent.Sum()], new int[World], sent, ones);
            group.Barrier();
        });

        Assert.All(errors, static error => Assert.IsType<CollectiveMismatchException>(error));
        Assert.All(errors, static error => Assert.Matches("rank 40 called AllToAll .*× 1.*rank 3 called AllToAll .*× 2", error!.Message));
        // 19 peers in each direction instead of 66, and both ends of the connections to the store and to rank 0.
        Assert.InRange((during - before) / World, 38, 48);
    }

    private static void ExchangeEqualParts(ProcessGroup group)
    {
        var received = new int[World];
        long before = group.BytesSent;
        group.AllToAll<int>(ByRank(to => (100 * group.Rank) + to), received);
        Assert.Equal(ByRank(from => (100 * from) + group.Rank), received);
        // Of 66 parts, 19 need only one hop. Each travels with its length.
        const int Hops = (2 * 66) - 19;
        Assert.Equal((Hops * (sizeof(int) + sizeof(long))) + (19 * CallSignature.Size), group.BytesSent - before);
        Assert.Equal(Hops / 66.0, group.AllToAllHops);
    }

    private static void ExchangeUnequalParts(ProcessGroup group)
    {
        int[][] sent = ByRank(to => MakePart(group.Rank, to)), expected = ByRank(from => MakePart(from, group.Rank));
        var received = new int[expected.Sum(static part => part.Length)];
        group.AllToAll<int>(Join(sent), received, ByRank(to => sent[to].Length), ByRank(from => expected[from].Length));
        Assert.True(Join(expected).SequenceEqual(received));

        // Some are empty, and one is larger than a socket's buffer.
        static int[] MakePart(int from, int to) =>
            [.. Enumerable.Range((1000 * from) + (10 * to), from == 60 && to == 30 ? 2_000_000 : (from + (2 * to)) % 5)];
    }

    private static void ExchangeLimitedParts(ProcessGroup group)
    {
        int[] counts = ByRank(to => (group.Rank + to) % 2);
        var received = new byte[2 * World];
        group.AllToAllUpTo([.. Enumerable.Repeat((byte)(group.Rank + 1), counts.Sum())], received, counts, ByRank(static _ => 2));
        Assert.Equal(Join(ByRank<byte[]>(from => [(byte)(counts[from] * (from + 1)), 0])), received);
    }

    private static T[] ByRank<T>(Func<int, T> make) => [.. Enumerable.Range(0, World).Select(make)];

    private static T[] Join<T>(T[][] parts) => [.. parts.SelectMany(static part => part)];

    private static int CountDescriptors() => Directory.GetFileSystemEntries("/proc/self/fd").Length;
}
