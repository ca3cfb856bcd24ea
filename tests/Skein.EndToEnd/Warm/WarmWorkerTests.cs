using Skein.Collectives.Recording;

namespace Skein.EndToEnd;

/// <summary>Warm workers behave like new processes. If they fell out of use, no other test would fail, and CI would only slow.</summary>
[Trait("Platform", "Linux")]
public sealed class WarmWorkerTests : IDisposable
{
    private static readonly TimeSpan Limit = TimeSpan.FromMinutes(2);

    private readonly string directory = Directory.CreateTempSubdirectory("skein-warm-tests-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task A_launched_rank_runs_on_a_warm_worker_which_dies_with_its_stand_in()
    {
        Assert.SkipUnless(StandInServer.IsSupported, "needs Perl");
        // The libraries that other tests use in this process may set variables at any time.
        Assert.DoesNotContain("SET_AFTER_THE_START", WarmCommand.DefaultVariables.Keys);
        Environment.SetEnvironmentVariable("SET_AFTER_THE_START", "1");
        await using var job = SkeinProcess.Start("train", "digits", "--workers", "2", "--epochs", "1000000", "--run-dir", directory);
        await TrainingResult.FirstStepAsync(directory);
        int worker = FlightRecording.Read(Path.Combine(directory, "rank-0.recorder")).ProcessId;
        Assert.Contains("commands", SkeinProcess.CommandLine(worker));

        SkeinProcess.Signal(job.Worker(0), SkeinProcess.Kill);

        Assert.Equal(1, await job.ExitAsync());
        using var limit = new CancellationTokenSource(Limit);
        while (SkeinProcess.CommandLine(worker).Length > 0) await Task.Delay(20, limit.Token);
    }

    [Fact]
    public async Task A_worker_is_kept_after_a_refusal_but_not_after_a_signal()
    {
        using WarmWorker worker = await WarmWorker.StartAsync();

        Assert.Equal(2, await RunAsync("--no-such-option"));
        Assert.True(worker.IsReusable);
        Assert.Equal(1, await RunAsync("launch", "-n", "1", "--", "false"));
        Assert.True(worker.IsReusable);
        worker.Signal(SkeinProcess.Interrupt);
        Assert.False(worker.IsReusable);

        Task<int> RunAsync(params string[] arguments) =>
            worker.RunAsync(new(arguments, directory, new(WarmCommand.DefaultVariables)), Stream.Null, Stream.Null).WaitAsync(Limit);
    }
}
