using Skein.Collectives;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Real processes of which exactly one goes wrong in its third step: all end with 1, and say which one it was and why.</summary>
public class OneBadRankTests
{
    private static readonly TimeSpan Timeout = TimeSpan.FromSeconds(60);

    [Theory]
    [InlineData("ddp", 2)]
    [InlineData("sharded", 2)]
    [InlineData("local", 2)]
    [InlineData("gossip", 3)]
    public async Task A_loss_that_becomes_NaN_on_one_rank_ends_all_with_the_step_and_the_rank(string strategy, int worldSize)
    {
        string said = $"training diverged: the loss is NaN in step 3 on rank {worldSize - 1};";
        Assert.All(await RunAsync(strategy, worldSize, "NaN"), outcome => Assert.Contains(said, outcome.Output, StringComparison.Ordinal));
    }

    [Theory]
    [InlineData("ddp", 2)]
    [InlineData("sharded", 2)]
    [InlineData("local", 2)]
    [InlineData("gossip", 3)]
    [InlineData("pipeline", 3)]
    public async Task What_one_rank_throws_in_a_fit_reaches_the_others(string strategy, int worldSize)
    {
        RankOutcome[] outcomes = await RunAsync(strategy, worldSize, "throw");
        Assert.Contains("InvalidOperationException: no room for", outcomes[^1].Output, StringComparison.Ordinal);
        foreach (RankOutcome outcome in outcomes[..^1])
        {
            Assert.Contains($"PeerLostException: rank {worldSize - 1} left the job while rank ", outcome.Output, StringComparison.Ordinal);
            Assert.Contains(
                ", after an error: InvalidOperationException: no room for a batch of this size", outcome.Output, StringComparison.Ordinal);
            Assert.DoesNotContain("second line", outcome.Output, StringComparison.Ordinal);
        }
    }

    private static async Task<RankOutcome[]> RunAsync(string strategy, int worldSize, string trouble)
    {
        await using RankProcesses ranks =
            RankProcesses.StartProgram("Skein.TrainingWorker", worldSize, TransportKind.Tcp, Timeout, "fit", strategy, trouble);
        RankOutcome[] outcomes = await ranks.WaitForExitAsync(Timeout);
        Assert.All(outcomes, static outcome => Assert.Equal(1, outcome.ExitCode));
        return outcomes;
    }
}
