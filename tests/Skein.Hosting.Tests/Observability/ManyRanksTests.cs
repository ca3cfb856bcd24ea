using System.Text.Json;
using Microsoft.AspNetCore.Http;
using Microsoft.AspNetCore.WebUtilities;
using Skein.Collectives.Recording;
using Skein.Core.Notices;
using Skein.Core.Runs;
using Skein.Hosting.Observability;
using Skein.Hosting.Observability.Dashboard;
using Skein.TestKit;

namespace Skein.Hosting.Tests.Observability;

/// <summary>Generated runs with more ranks than a message or a view can list, eight on each host.</summary>
[Trait("Tier", "Full")]
public sealed class ManyRanksTests : IDisposable
{
    private const int World = 128;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-many-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public void Ranks_are_listed_as_at_most_eight_ranges()
    {
        Assert.Equal("0, 1, 2", RankList.Format([2, 0, 1]));
        Assert.Equal("0-776, 778-1023", RankList.Format(Enumerable.Range(0, 1024).Except([777])));
        Assert.Equal("0, 2, 4, 6, 8, 10, 12, 14 and 504 more", RankList.Format(Enumerable.Range(0, 512).Select(static at => 2 * at)));
    }

    [Fact]
    public void An_odd_size_is_named_among_many()
    {
        int[] sizes = [.. Enumerable.Range(0, World).Select(static rank => rank == 99 ? 4 : 8)];
        Assert.Equal("8, 4, 8", RankList.FormatSizes(sizes[98..101]));
        Assert.Equal("8 (rank 0-98, 100-127), 4 (rank 99)", RankList.FormatSizes(sizes));
    }

    [Fact]
    public void A_host_whose_ranks_are_equally_slow_is_named()
    {
        WriteSteps(static rank => rank / 8 == 11);
        for (int rank = 0; rank < World; rank++) Record(rank, "left the job").Write(directory, 60);

        Finding found = Assert.Single(Diagnosis.Of(directory));

        Assert.EndsWith("8 ranks are slow: 88-95 on node-11", found.Evidence, StringComparison.Ordinal);
        Assert.Equal(0.5, found.ExpectedGain!.Value, 1e-6);
    }

    [Fact]
    public void A_hang_is_explained_from_a_bounded_number_of_calls()
    {
        for (int rank = 0; rank < World; rank++)
        {
            MadeUpRecorder recorder = Record(rank);
            for (int call = 0; call < 1100; call++) recorder.AllReduce(1, 1.01);
            if (rank != 77) recorder.AllReduce(2);
            recorder.Write(directory, 60);
        }

        var run = RunRecord.Read(directory, leftOut: null);
        Finding found = Assert.Single(Diagnosis.Examine(run, leftOut: null));

        Assert.Equal(("missing-collective", 77), (found.Cause, found.Rank));
        Assert.StartsWith("rank 0-76, 78-127 called AllReduce #1101", found.Evidence, StringComparison.Ordinal);
        Assert.Equal(131_072, run.Recordings.Sum(static rank => rank.Entries.Count));
        Assert.Equal(1100, FlightRecording.CountStarted(Path.Combine(directory, RunFiles.RankRecorder(77))));
    }

    [Theory]
    [InlineData("rank 70 does not answer", "all ranks of node-8, node-9 (rank 64-79) fell silent together")]
    [InlineData(null, "the heartbeats of rank 64-79 on node-8, node-9 end 58 s before the others'")]
    public void A_lost_rack_is_named_once(string? endingOfOthers, string expected)
    {
        for (int rank = 0; rank < World; rank++)
        {
            if (rank is >= 64 and < 80) Record(rank).Write(directory, 2);
            else Record(rank, endingOfOthers).AllReduce(2).Write(directory, 60);
        }

        List<string> said = [];
        IReadOnlyList<Finding> findings = Diagnosis.Of(directory, said.Add);
        said.AddRange(findings.Select(static found => found.Evidence));

        Assert.StartsWith(expected, said[0], StringComparison.Ordinal);
        Assert.InRange(said.Count, 1, 3);
    }

    [Fact]
    public void The_dashboard_details_outliers_first_and_summarizes_all_ranks()
    {
        WriteSteps(static rank => rank == 99);
        string lost = Path.Combine(directory, RunFiles.RankMetrics(31));
        File.WriteAllLines(lost, File.ReadAllLines(lost)[..30]);
        File.SetLastWriteTimeUtc(lost, File.GetLastWriteTimeUtc(lost).AddMinutes(-5));
        var query = new QueryCollection(QueryHelpers.ParseQuery($"run={Path.GetFileName(directory)}&name=step_seconds"));

        object? answer = new DashboardAnswers(new RunLibrary([directory])).Answer("ranks", query);

        JsonElement json = JsonSerializer.SerializeToElement(answer, DashboardAnswers.Json);
        int[] shown = [.. json.GetProperty("ranks").EnumerateArray().Select(static rank => rank.GetProperty("rank").GetInt32())];
        Assert.Equal([99, 31, 0], shown[..3]);
        Assert.Equal(24, shown.Length);
        Assert.Equal("slow: rank 99; silent and behind: rank 31", json.Object("overview").Text("outliers"));
        Assert.Equal(World, json.Object("overview").GetProperty("work_seconds").GetArrayLength());
    }

    [Fact]
    public void Equal_logs_are_shown_once_after_the_odd_one()
    {
        for (int rank = 0; rank < World; rank++)
        {
            File.WriteAllText(Path.Combine(directory, RunFiles.RankLog(rank)), rank == 99 ? "out of memory" : "rank 99 failed");
        }

        Assert.Equal(
            ["out of memory", "rank 99 failed", "(the same in 126 more logs)"],
            RunLogs.Find(directory, log: null, "").Lines.Select(static line => line.Text));
    }

    private static MadeUpRecorder Record(int rank, string? ending = null) =>
        new(rank, World) { Host = $"node-{rank / 8}", Line = 1, Ending = ending };

    // A slow rank works for the whole step, and the others for half of it.
    private void WriteSteps(Func<int, bool> isSlow)
    {
        for (int rank = 0; rank < World; rank++)
        {
            int wait = isSlow(rank) ? 0 : 1;
            IEnumerable<string> lines = Enumerable.Range(1, 60)
                .Select(step => $$"""{"step":{{step}},"loss":1,"step_seconds":2,"own_samples":8,"communication_seconds":{{wait}}}""");
            File.WriteAllLines(Path.Combine(directory, rank == 0 ? RunFiles.Metrics : RunFiles.RankMetrics(rank)), lines);
        }
    }
}
