using Skein.Hosting.Observability;

namespace Skein.EndToEnd;

/// <summary>
/// The diagnosis names what makes a run slow, and says nothing about a healthy one. Runs that end badly are diagnosed where they are
/// tested.
/// </summary>
[Trait("Workers", "Cold")]
public sealed class DiagnosisTests(TrainingRuns runs) : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-diagnosis-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("")]
    [InlineData(TrainingRuns.TwoWorkers)]
    [InlineData("--workers 3 --transport shm --algorithm ring")]
    [InlineData("--workers 2 --strategy sharded")]
    [InlineData("--workers 2 --strategy pipeline")]
    [InlineData("--workers 2 --strategy tensor")]
    [InlineData("--workers 2 --strategy local-sgd")]
    [InlineData("--workers 3 --strategy gossip")]
    [InlineData("--workers 2 --strategy parameter-server")]
    public async Task Nothing_is_wrong_with_a_healthy_run(string options) =>
        // That other tests keep the cores busy is true.
        Assert.DoesNotContain(Diagnosis.Of((await runs.DigitsAsync(options)).RunDirectory()), static found => found.Cause != "busy-core");

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_rank_that_becomes_slow_is_found_with_what_it_costs()
    {
        string run = Path.Combine(directory, "slow");
        await using (var job = SkeinProcess.Start(
            "train", "digits", "--workers", "2", "--batch-size", "48", "--max-steps", "300", "--run-dir", run,
            "--chaos", "slow:rank=1,step=101,factor=30"))
        {
            Assert.True(await job.ExitAsync() == 0, string.Join('\n', job.Errors));
        }

        // On a busy machine, other steps are slow too, and a finding about the cores may cost more than the straggler.
        Finding found = Assert.Single(Diagnosis.Of(run), static found => found.Cause == "straggler");
        Assert.Equal((1, "backward"), (found.Rank, found.Phase));
        Assert.InRange(found.SinceStep!.Value, 1, 140);
        Assert.InRange(found.ExpectedGain!.Value, 0.5, 1);
    }
}
