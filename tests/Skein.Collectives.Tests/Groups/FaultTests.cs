using Skein.TestKit;

namespace Skein.Collectives.Tests.Groups;

/// <summary>
/// Real processes that die or stop: an error on every other rank, never a hang. <see cref="CallErrorTests"/> has what needs none.
/// </summary>
[Trait("Tier", "Full")]
public sealed class FaultTests
{
    private static readonly TimeSpan StartLimit = TimeSpan.FromSeconds(60);
    private static readonly TimeSpan LongTimeout = TimeSpan.FromSeconds(120);

    /// <summary>Far below the job's timeout, far above what noticing takes.</summary>
    private static readonly TimeSpan SoonLimit = TimeSpan.FromSeconds(15);

    [Theory]
    [InlineData(TransportKind.SharedMemory, 2)]
    [InlineData(TransportKind.SharedMemory, 4)]
    [InlineData(TransportKind.Tcp, 2)]
    [InlineData(TransportKind.Tcp, 4)]
    public async Task A_rank_killed_in_an_all_reduce_ends_the_others_with_its_name(TransportKind transport, int worldSize)
    {
        int victim = worldSize - 1;
        await using RankProcesses ranks = RankProcesses.Start(worldSize, transport, LongTimeout, "all-reduce-forever", "3000000");
        ranks.WaitForAll("running", StartLimit);
        string[] shared = SharedFiles.MappedBy(ranks.Ids);
        ranks.Kill(victim);
        RankOutcome[] outcomes = await ranks.WaitForExitAsync(SoonLimit);
        Assert.Equal(128 + 9, outcomes[victim].ExitCode);
        foreach (RankOutcome outcome in outcomes[..victim])
        {
            Assert.Equal(1, outcome.ExitCode);
            Assert.Contains("PeerLostException", outcome.Output, StringComparison.Ordinal);
            Assert.Contains($"rank {victim} was lost", outcome.Output, StringComparison.Ordinal);
        }

        Assert.DoesNotContain(shared, File.Exists);
    }

    [Fact]
    public async Task The_death_of_rank_0_ends_the_others_too()
    {
        await using RankProcesses ranks = RankProcesses.Start(3, TransportKind.SharedMemory, LongTimeout, "all-reduce-forever", "100000");
        ranks.WaitForAll("running", StartLimit);
        ranks.Kill(0);
        RankOutcome[] outcomes = await ranks.WaitForExitAsync(SoonLimit);
        foreach (RankOutcome outcome in outcomes[1..])
        {
            Assert.Equal(1, outcome.ExitCode);
            Assert.Contains("PeerLostException", outcome.Output, StringComparison.Ordinal);
            Assert.Contains("rank 0", outcome.Output, StringComparison.Ordinal);
        }
    }

    [Theory]
    [InlineData(TransportKind.SharedMemory, Traits = ["Duration", "Long"])]
    [InlineData(TransportKind.Tcp)]
    public async Task A_stopped_rank_is_a_timeout(TransportKind transport)
    {
        await using RankProcesses ranks = RankProcesses.Start(3, transport, TimeSpan.FromSeconds(8), "all-reduce-forever", "1000000");
        ranks.WaitForAll("running", StartLimit);
        ranks.Freeze(2);
        RankOutcome[] outcomes = await ranks.WaitForExitAsync(StartLimit, except: 2);
        foreach (int rank in new[] { 0, 1 })
        {
            Assert.Equal(1, outcomes[rank].ExitCode);
            Assert.Contains("CollectiveTimeoutException", outcomes[rank].Output, StringComparison.Ordinal);
            Assert.Contains("rank 2 does not answer: it is frozen, or its host is lost", outcomes[rank].Output, StringComparison.Ordinal);
        }
    }
}
