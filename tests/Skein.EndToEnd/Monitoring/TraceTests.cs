using System.Text.Json;
using Skein.Hosting.Observability.Traces;

namespace Skein.EndToEnd;

/// <summary>One picture of all ranks, what it says of the steps, and what ranks were in when nothing moved.</summary>
[Trait("Workers", "Cold")]
public sealed class TraceTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-trace-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("ring")]
    [InlineData("direct", Traits = ["Duration", "Long"])]
    public async Task A_trace_has_modules_collectives_and_faults_of_all_ranks_on_one_clock(string algorithm)
    {
        string run = Path.Combine(directory, "run");
        await using (var job = SkeinProcess.Start(
            "train", "digits", "--workers", "2", "--batch-size", "48", "--max-steps", "60", "--run-dir", run, "--trace", "steps=11..50",
            "--chaos", "slow:rank=1,step=5,factor=50", "--checkpoint-every", "20", "--algorithm", algorithm))
        {
            Assert.True(await job.ExitAsync() == 0, string.Join('\n', job.Errors));
        }

        using JsonDocument document = JsonDocument.Parse(await File.ReadAllBytesAsync(Path.Combine(run, ChromeTrace.FileName)));
        JsonElement[] events = [.. document.RootElement.GetProperty("traceEvents").EnumerateArray()];
        foreach (int rank in (int[])[0, 1])
        {
            JsonElement[] own = [.. events.Where(part => part.GetProperty("pid").GetInt32() == rank)];
            Assert.Equal(
                Enumerable.Range(11, 40),
                Of("step").Select(static step => step.GetProperty("args").GetProperty("number").GetInt32()));
            string[] names = [.. own.Select(static part => part.GetProperty("name").GetString()!).Distinct()];
            Assert.Superset(
                new HashSet<string>
                {
                    "AllReduce", "forward", "backward", "optimizer", "checkpoint", "model", "resident memory", "bucket 1", "chunk",
                },
                names.ToHashSet());
            // What is on one thread lies within each other or apart.
            foreach (var thread in own.Where(static part => Phase(part) == "X").GroupBy(static part => part.GetProperty("tid").GetInt32()))
            {
                var open = new Stack<double>();
                foreach ((double began, double ended) in thread
                    .Select(static part => (Start(part), Start(part) + part.GetProperty("dur").GetDouble()))
                    .OrderBy(static part => part.Item1).ThenByDescending(static part => part.Item2))
                {
                    while (open.TryPeek(out double end) && end <= began + 0.002) open.Pop();
                    Assert.True(!open.TryPeek(out double outer) || ended <= outer + 0.002, $"{began} to {ended} beyond {outer}");
                    open.Push(ended);
                }
            }

            IEnumerable<JsonElement> Of(string category) =>
                own.Where(part => part.TryGetProperty("cat", out JsonElement cat) && cat.GetString() == category);
        }

        Assert.Contains(events, static part => Phase(part) == "i" && part.GetProperty("name").GetString() == "fault: slow");
        // Both ends of each arrow are there, and the slow rank is at most of them.
        JsonElement[] arrows = [.. events.Where(static part => Phase(part) == "f")];
        Assert.Equal(arrows.Length, events.Count(static part => Phase(part) == "s"));
        Assert.True(arrows.Count(static arrow => arrow.GetProperty("pid").GetInt32() == 1) > 20, $"{arrows.Length} arrows");

        TraceSummary summary = TraceSummary.Of(run);
        Assert.Equal(40, summary.Steps);
        Assert.Equal(1, summary.CriticalPath[0].Rank);
        Assert.True(summary.Ranks[0].Communication > summary.Ranks[1].Communication);
        Assert.All(summary.Ranks, static rank => Assert.Equal(
            rank.Step, rank.Data + rank.Forward + rank.Backward + rank.Communication + rank.Optimizer + rank.Checkpoint + rank.Other,
            1e-9));
        Assert.InRange(summary.Ranks[1].ClockMost!.Value - summary.Ranks[1].ClockLeast!.Value, 0, 0.1);
        Assert.NotEmpty(summary.Modules);

        // The picture is in microseconds of rank 0's clock. Its steps are a second source for the summary's sum of phases.
        double microseconds = events.Where(static part => part.GetProperty("pid").GetInt32() == 0)
            .Where(static part => part.TryGetProperty("cat", out JsonElement cat) && cat.GetString() == "step")
            .Average(static step => step.GetProperty("dur").GetDouble());
        Assert.Equal(microseconds / 1e6, summary.Ranks[0].Step, 1e-6);
    }

    [Fact]
    public async Task When_nothing_moves_every_rank_is_looked_into_and_the_job_ends()
    {
        string worker = Path.Combine(AppContext.BaseDirectory, "Skein.TestWorker.dll");
        await using var job = SkeinProcess.Start(
            "launch", "-n", "2", "--run-dir", directory, "--hang-after", "4", "--", "dotnet", worker, "leave-out", "forever");
        Assert.Equal(1, await job.ExitAsync());
        Assert.Contains(
            job.Errors, static line => line.StartsWith("  missing-collective: rank 0 called AllReduce #12 ", StringComparison.Ordinal));
        string all = string.Join('\n', job.Errors);
        Assert.False(all.Contains("cannot read the stack of rank ", StringComparison.Ordinal), all);
        Assert.Contains("no rank has made progress for ", all, StringComparison.Ordinal);
        Assert.Contains("skein: the ranks have made no progress for ", all, StringComparison.Ordinal);
        for (int rank = 0; rank < 2; rank++)
        {
            string stacks = await File.ReadAllTextAsync(Path.Combine(directory, $"rank-{rank}.stacks"));
            Assert.Contains("Skein.TestWorker.Scenarios.LeaveOut(", stacks, StringComparison.Ordinal);
            Assert.Equal(rank == 0, stacks.Contains("Skein.Collectives.ProcessGroup.AllReduce", StringComparison.Ordinal));
        }
    }

    private static string Phase(JsonElement part) => part.GetProperty("ph").GetString()!;

    private static double Start(JsonElement part) => part.GetProperty("ts").GetDouble();
}
