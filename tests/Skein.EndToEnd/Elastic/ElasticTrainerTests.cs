using System.Text.RegularExpressions;
using Skein.Collectives;
using Skein.TestKit;

namespace Skein.EndToEnd;

[Trait("Part", "faults")]
public sealed partial class ElasticTrainerTests : IDisposable
{
    private static readonly TimeSpan Limit = TimeSpan.FromSeconds(100);
    private readonly string directory = Directory.CreateTempSubdirectory("skein-elastic-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    // RepeatedLossTests has the strategies with redundancy, on threads.
    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_training_that_loses_each_rank_and_the_one_with_the_result_ends_as_one_without_losses()
    {
        await using RankProcesses ranks = Start("ddp", 2);
        foreach (int lost in (int[])[1, 0])
        {
            ranks.WaitForAll("under way", Limit);
            ranks.Kill(lost);
            await ranks.RestartAsync(lost);
        }

        ranks.WaitForAll("under way", Limit);
        await File.WriteAllTextAsync(Path.Combine(directory, "go"), "");
        // It ends by itself, when all others have done their part.
        await ranks.RestartAsync(0);
        string[] disturbed = ParametersOf(await ranks.WaitForExitAsync(Limit));
        Assert.True(File.Exists(Path.Combine(directory, "result")));

        // The file is there from the start.
        await using RankProcesses others = Start("ddp", 2);
        Assert.Equal(ParametersOf(await others.WaitForExitAsync(Limit)), disturbed);
    }

    [Fact]
    public async Task Parts_that_only_the_lost_rank_had_are_named_to_all()
    {
        await using RankProcesses ranks = Start("sharded", 2);
        ranks.WaitForAll("under way", Limit);
        ranks.Kill(1);
        await ranks.RestartAsync(1);
        RankOutcome[] outcomes = await ranks.WaitForExitAsync(Limit);
        Assert.All(outcomes, static rank => Assert.Equal(1, rank.ExitCode));
        Assert.All(outcomes, static rank => Assert.Matches(@"InvalidDataException: values of '\d\.(weight|bias)' were lost", rank.Output));
        // The survivor still has its own shard, and must not wait for another replacement.
        Assert.DoesNotContain(nameof(RendezvousException), outcomes[0].Output, StringComparison.Ordinal);
    }

    private RankProcesses Start(string strategy, int worldSize) => RankProcesses.StartProgram(
        "Skein.TrainingWorker", worldSize, TransportKind.Tcp, SkeinProcess.ElasticTimeout, "elastic", strategy, directory);

    private static string[] ParametersOf(RankOutcome[] ranks) => [.. ranks.Select(static rank =>
    {
        Assert.True(rank.ExitCode == 0, rank.Output);
        return Parameters().Match(rank.Output).Value;
    })];

    [GeneratedRegex("parameters [0-9A-F]{64} at 150,")]
    private static partial Regex Parameters();
}
