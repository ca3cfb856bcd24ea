using System.Globalization;
using System.Net;
using System.Net.Sockets;
using Skein.Core.Runs;
using Skein.Hosting.Launching;
using Skein.Hosting.Observability;
using Skein.Hosting.Observability.Dashboard;
using Skein.TestKit;

namespace Skein.Hosting.Tests.Observability;

/// <summary>Runs that were resumed, aggregated, interrupted or refused, as their readers see them.</summary>
public sealed class RunHistoryTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-history-").FullName;

    private string Metrics => PathOf("metrics.jsonl");

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData(16)]
    [InlineData(1024)]
    public void Steps_that_a_resume_abandoned_are_dropped(int detail)
    {
        File.WriteAllLines(Metrics, [.. Steps(1, 150, "1"), .. Steps(151, 199, "null")]);
        MetricFile file = Read(new MetricFile(Metrics, detail));
        File.AppendAllLines(Metrics, [.. Steps(121, 140, "5"), .. Steps(101, 130, "2")]);
        double[] expected = [.. Enumerable.Repeat(1.0, 100), .. Enumerable.Repeat(2.0, 30)];
        MetricCurves curves = Read(file).Curves(["loss"], 0, long.MaxValue, 600);
        Assert.Equal(expected, curves.Curves["loss"].Mean.Select(static loss => (double)loss!));
        Assert.Equal(curves.Seconds!.Order(), curves.Seconds);
        Assert.Equal(expected.Sum(), file.Sum("loss"));
        Assert.Equal(expected, StepSeries.Read(directory, "loss").Values);
        Assert.Empty(Diagnosis.Of(directory));
    }

    [Theory]
    [InlineData(600)]
    [InlineData(900)]
    [InlineData(1500)]
    public void Every_curve_has_a_time_axis(int steps)
    {
        File.WriteAllLines(Metrics, Steps(1, steps, "1"));
        MetricCurves curves = Read(new MetricFile(Metrics, 1 << 14)).Curves(["loss"], 0, long.MaxValue, 600);
        Assert.Equal(curves.Steps.Count, curves.Seconds?.Count);
    }

    [Fact]
    public void An_aggregated_line_counts_for_all_its_steps_and_keeps_its_extremes()
    {
        File.WriteAllLines(
            Metrics, [.. Steps(1, 10, "1"), """{"step":100,"aggregated_steps":90,"loss":2,"min":{"loss":0.5},"max":{"loss":9}}"""]);
        MetricFile file = Read(new MetricFile(Metrics, 16));
        Assert.Equal((190, 9), (file.Sum("loss"), file.High("loss")));
        MetricCurve zoomed = file.Curves(["loss"], 50, 60, 100).Curves["loss"];
        Assert.Equal((11, 2, 0.5f, 9), (zoomed.Mean.Count, zoomed.Mean[0], zoomed.Low![0], zoomed.High![0]));
        Assert.Equal(9, StepSeries.Read(directory, "loss").Max[^1]);
    }

    [Theory]
    [InlineData(0.01)]
    [InlineData(0.02)]
    public void Ranks_that_aggregate_different_steps_are_compared_correctly(double secondRank)
    {
        // The learning rate decays, and the slowest rank sets the pace of 10,000 steps.
        foreach ((string path, int width, double own) in new[] { (Metrics, 25, 0.01), (PathOf("rank-1.metrics.jsonl"), 40, secondRank) })
        {
            File.WriteAllLines(path, Enumerable.Range(1, 10_000 / width).Select(line => line * width).Select(step => string.Create(
                CultureInfo.InvariantCulture,
                $$$"""
                {"step":{{{step}}},"aggregated_steps":{{{width}}},"loss":1,"own_loss":1,"learning_rate":{{{1.0 / (step - (width / 2))}}},
                "step_seconds":{{{secondRank}}},"forward_seconds":{{{own}}},"communication_seconds":{{{secondRank - own}}},
                "min":{"learning_rate":{{{1.0 / step}}}},"max":{"learning_rate":{{{1.0 / (step - width + 1)}}}}}
                """).ReplaceLineEndings("")));
        }

        IReadOnlyList<Finding> findings = Diagnosis.Of(directory);
        Assert.Equal(secondRank > 0.01 ? [("straggler", 1)] : [], findings.Select(static found => (found.Cause, found.Rank)));
        Assert.All(findings, static found => Assert.Equal(100, found.CostSeconds!.Value, 2.0));
    }

    [Fact]
    public void A_run_that_ended_early_is_interrupted_unless_it_saved_its_last_step()
    {
        File.WriteAllLines(Metrics, Steps(1, 150, "1"));
        File.WriteAllText(PathOf("config.json"), """{"skein_version":"0.1.0"}""");
        using (RunDirectoryLock.Take(directory)) Assert.Empty(Diagnosis.Of(directory));
        using var run = new RunWriter(directory);
        run.AddCheckpoint(100, 1, "elsewhere");
        Finding found = Assert.Single(Diagnosis.Of(directory));
        Assert.Equal(("interrupted", 101), (found.Cause, found.SinceStep));
        run.AddCheckpoint(150, 1, "elsewhere");
        Assert.Empty(Diagnosis.Of(directory));
    }

    [Fact]
    public void Ranks_without_files_are_named_as_not_judged()
    {
        new MadeUpRecorder(0, 3).Write(directory, 10);
        List<string> notes = [];
        Assert.Empty(Diagnosis.Of(directory, notes.Add));
        Assert.Contains(notes, static note => note.Contains("rank 1, 2", StringComparison.Ordinal));
    }

    [Fact]
    public async Task A_launch_that_is_refused_changes_no_file()
    {
        string[] names = ["faults.jsonl", "rank-0.log", "rank-5.metrics.jsonl"];
        foreach (string name in names) await File.WriteAllTextAsync(PathOf(name), name, TestContext.Current.CancellationToken);
        using var taken = new TcpListener(IPAddress.Loopback, 0);
        taken.Start();
        var options = new LaunchOptions
        {
            Program = "dotnet",
            ProcessesPerNode = 2,
            RunDirectory = directory,
            RendezvousHost = "127.0.0.1",
            RendezvousPort = ((IPEndPoint)taken.LocalEndpoint).Port,
        };
        await Assert.ThrowsAsync<LaunchException>(() => Launcher.RunAsync(options, TestContext.Current.CancellationToken));
        Assert.Equal(names, Directory.GetFiles(directory).Order(StringComparer.Ordinal).Select(File.ReadAllText));
    }

    private static IEnumerable<string> Steps(int first, int last, string loss) => Enumerable.Range(first, last - first + 1)
        .Select(step => $$"""{"step":{{step}},"loss":{{loss}},"elapsed_seconds":{{step - first + 1}}}""");

    private static MetricFile Read(MetricFile file)
    {
        while (file.ReadOn()) { }

        return file;
    }

    private string PathOf(string name) => Path.Combine(directory, name);
}
