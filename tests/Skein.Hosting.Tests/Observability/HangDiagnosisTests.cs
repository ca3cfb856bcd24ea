using Skein.Hosting.Observability;
using Skein.Hosting.Observability.Dashboard;
using Skein.TestKit;

namespace Skein.Hosting.Tests.Observability;

/// <summary>Flight recorders that are made up, of ranks that wait for each other.</summary>
public sealed class HangDiagnosisTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-hang-").FullName;

    private (string, int?)[] Found => [.. Diagnosis.Of(directory).Select(static found => (found.Cause, found.Rank))];

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData(-600)]
    [InlineData(-3)]
    [InlineData(0)]
    [InlineData(3)]
    public void A_clock_that_is_off_changes_nothing(double ahead)
    {
        MadeUpRecorder first = new MadeUpRecorder(0, 2).AllReduce(1, 1.01), second = new MadeUpRecorder(1, 2, ahead).AllReduce(1, 1.01);
        first.Write(directory, 10);
        second.Write(directory, 10);
        Assert.Empty(Found);
        Assert.Equal([1, 1], RunCalls.Read(directory).Ranks.Select(static rank => rank.Calls.Count));
        first.AllReduce(2).Write(directory, 10);
        Assert.Equal([("missing-collective", 1)], Found);
        second.Write(directory, 2);
        Assert.Equal([("stopped-process", 1)], Found);
    }

    [Fact]
    public void What_a_run_has_outlived_does_not_hide_its_hang()
    {
        File.WriteAllText(Path.Combine(directory, "rank-0.log"), "no checkpoint: No space left on device\n");
        File.WriteAllLines(Path.Combine(directory, "metrics.jsonl"), ["""{"step":1,"loss":null}""", """{"step":2,"loss":1}"""]);
        new MadeUpRecorder(0, 2).AllReduce(2).Write(directory, 10);
        new MadeUpRecorder(1, 2).Write(directory, 10);
        Assert.Equal([("missing-collective", 1), ("non-finite-loss", null), ("full-disk", 0)], Found);
    }

    [Fact]
    public void A_store_through_which_the_others_went_on_was_not_dead()
    {
        File.WriteAllText(Path.Combine(directory, "rank-1.log"), "rank 1 has not reached the job's store for 1 s\n");
        File.WriteAllText(Path.Combine(directory, "metrics.jsonl"), """{"step":1,"loss":1}""" + "\n");
        Assert.Equal([("dead-store", null)], Found);
        File.WriteAllLines(Path.Combine(directory, "membership.jsonl"), ["""{"generation":0}""", """{"generation":1}"""]);
        File.WriteAllText(Path.Combine(directory, "summary.json"), "{}");
        Assert.Equal([("cut-off", 1)], Found);
    }

    [Theory]
    [InlineData(0.1, true)]
    [InlineData(5, false)]
    public void Of_stages_that_wait_longer_than_ever_the_one_is_named_that_waits_for_nobody(double usual, bool hangs)
    {
        new MadeUpRecorder(0, 3).Recv(1, 0, usual).Recv(1, 6).Write(directory, 12);
        new MadeUpRecorder(1, 3).Recv(2, 0, usual).Recv(2, 6).Write(directory, 12);
        new MadeUpRecorder(2, 3).Recv(1, 0, usual).Write(directory, 12);
        Assert.Equal(hangs ? [("missing-message", 2)] : [], Found);
    }
}
