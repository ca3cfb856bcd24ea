using System.Globalization;
using System.Text.RegularExpressions;
using Skein.Collectives;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Processes that are killed while they write checkpoints.</summary>
[Trait("Part", "faults")]
public sealed partial class KilledCheckpointTests : IDisposable
{
    private static readonly TimeSpan Limit = TimeSpan.FromSeconds(60);

    private readonly string directory = Directory.CreateTempSubdirectory("skein-killed-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task Ranks_killed_at_any_moment_leave_the_last_checkpoint_or_the_one_before()
    {
        var random = new Random(20);
        long saved = 0;
        for (int round = 0; round < 3; round++)
        {
            await using RankProcesses ranks = RankProcesses.StartProgram(
                "Skein.TrainingWorker", 2, TransportKind.SharedMemory, Limit, "save-forever", directory);
            ranks.WaitForAll("saved ", Limit);
            await Task.Delay(random.Next(300));
            // Both, or one of them, whose loss the other notices in a save.
            int first = random.Next(3);
            ranks.Kill(first % 2);
            if (first == 2) ranks.Kill(1);
            RankOutcome[] outcomes = await ranks.WaitForExitAsync(Limit);
            Assert.All(outcomes, static outcome => Assert.DoesNotContain("a mixture", outcome.Output, StringComparison.Ordinal));
            long[] found = [.. outcomes.Select(static outcome => Number(Holds(), outcome))];
            Assert.Equal(found[0], found[1]);
            Assert.InRange(found[0], saved, saved + 1);
            saved = outcomes.Max(static outcome => Number(Saved(), outcome));
        }
    }

    private static long Number(Regex pattern, RankOutcome outcome) =>
        long.Parse(pattern.Match(outcome.Output).Groups[1].Value, CultureInfo.InvariantCulture);

    [GeneratedRegex(@"holds (\d+)")]
    private static partial Regex Holds();

    [GeneratedRegex(@"saved (\d+)", RegexOptions.RightToLeft)]
    private static partial Regex Saved();
}
