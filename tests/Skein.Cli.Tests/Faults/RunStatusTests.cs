using System.Text.Json;
using Skein.Hosting.Launching;
using Skein.Jobs.Launching;
using Skein.Jobs.Status;

namespace Skein.Cli.Tests.Faults;

/// <summary>What <c>status.json</c> tells a scheduler, in a local run directory.</summary>
public sealed class RunStatusTests : IDisposable
{
    private static readonly LaunchOptions TwoNodes = new() { Program = "skein", ProcessesPerNode = 1, Nodes = 2 };

    private readonly string folder = Directory.CreateTempSubdirectory("skein-status-").FullName;

    private string StatusPath => Path.Combine(folder, "status.json");

    private StatusPlace Place => new(folder, "tonight");

    private JobSpec Job => new() { Workload = "digits", MaxSteps = 3, RunDirectory = folder };

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task A_run_is_running_and_then_done_and_a_refusal_changes_nothing()
    {
        List<string?> states = [];
        await new JobRunner { Progress = new OnStep(_ => states.Add(Read().State)) }.RunAsync(Job, TestContext.Current.CancellationToken);
        Assert.Equal(["running", "running", "running"], states);
        Assert.Equal(("done", 3), Read());
        string done = await File.ReadAllTextAsync(StatusPath, TestContext.Current.CancellationToken);
        Assert.Equal(
            ["format", "version", "state", "step", "updated", "message", "job"],
            JsonElement.Parse(done).EnumerateObject().Select(static field => field.Name));

        await Assert.ThrowsAsync<UsageException>(() => new JobRunner().RunAsync(Job with { ResumeFrom = Path.Combine(folder, "absent") }));
        Assert.Equal(done, await File.ReadAllTextAsync(StatusPath, TestContext.Current.CancellationToken));
    }

    [Fact]
    public async Task An_error_is_recorded_with_its_step_and_message()
    {
        var failing = new OnStep(static step => _ = step < 2 ? step : throw new InvalidOperationException("broken"));
        await Assert.ThrowsAnyAsync<Exception>(() => new JobRunner { Progress = failing }.RunAsync(Job));
        Assert.Equal(("failed", 2), Read());
        Assert.Contains("broken", ReadMessage(), StringComparison.Ordinal);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_federated_run_counts_its_rounds()
    {
        JobSpec job = Job with { MaxSteps = null, Strategy = "federated", Rounds = 2, Clients = 2 };
        await new JobRunner().RunAsync(job, TestContext.Current.CancellationToken);
        Assert.Equal(("done", 2), Read());
    }

    [Fact]
    public void Nothing_replaces_the_done_of_the_same_job()
    {
        var lost = new StatusFile(Place);
        lost.Beat(1);
        new StatusFile(Place).Finish(5);
        lost.Beat(2);
        new StatusFile(Place) { Continues = true }.Beat(5);
        new StatusFile(Place).Save(4);
        lost.Fail(2, "lost", replacesPreviousRun: true);
        Assert.Equal(("done", 5), Read());

        new StatusFile(Place with { Job = "tomorrow" }).Beat(0);
        Assert.Equal(("running", 0), Read());
    }

    [Fact]
    public void A_save_outranks_the_failures_of_other_ranks()
    {
        new StatusFile(Place).Beat(1);
        new StatusFile(Place).Fail(2, "interrupted", replacesPreviousRun: false);
        new StatusFile(Place).Save(3);
        new StatusFile(Place).Fail(3, "interrupted", replacesPreviousRun: true);
        Assert.Equal(("saved", 3), Read());
    }

    [Theory]
    [InlineData(true, "failed")]
    [InlineData(false, "running")]
    [InlineData(null, "running")]
    public void A_launcher_records_a_failure_only_if_the_job_has_ended(bool? endsJob, string state)
    {
        new StatusFile(Place).Beat(4);
        LaunchStatus.Record(TwoNodes, new(1, 1, "rank 1 failed") { EndsJob = endsJob }, [new(1, Place) { Error = "no memory" }]);
        Assert.Equal((state, 4), Read());
        if (endsJob == true) Assert.Equal("rank 1 failed: no memory", ReadMessage());
    }

    [Theory]
    [InlineData(137, null, "failed")]
    [InlineData(2, "no such column", "done")]
    public void Before_the_first_step_a_kill_is_recorded_and_a_refusal_is_not(int exitCode, string? error, string state)
    {
        new StatusFile(Place with { Job = "yesterday" }).Finish(9);
        LaunchStatus.Record(TwoNodes, new(exitCode, 0, "rank 0 ended") { EndsJob = true }, [new(0, Place) { Error = error }]);
        Assert.Equal(state, Read().State);
    }

    [Theory]
    [InlineData(ExitCodes.Saved, "saved")]
    [InlineData(ExitCodes.Failed, "failed")]
    public void A_checkpoint_after_a_failure_does_not_hide_it(int exitCode, string state)
    {
        new StatusFile(Place).Beat(4);
        LaunchStatus.Record(TwoNodes, new(exitCode, null, "ended") { EndsJob = true }, [new(0, Place) { IsSaved = true, Step = 6 }]);
        Assert.Equal((state, 6), Read());
    }

    [Fact]
    public void A_dispensable_worker_records_only_a_save_for_the_whole_job()
    {
        new StatusFile(Place).Beat(4);
        var worker = new WorkerStatus { Step = 6 };
        worker.Enter(new(Place), new(), WorkerRole.Dispensable);
        worker.Save();
        Assert.Equal(("running", 4), Read());

        worker.MarkSavedAlone();
        worker.Save();
        Assert.Equal(("saved", 6), Read());
    }

    private (string? State, int Step) Read()
    {
        var status = JsonElement.Parse(File.ReadAllBytes(StatusPath));
        return (status.GetProperty("state").GetString(), status.GetProperty("step").GetInt32());
    }

    private string? ReadMessage() => JsonElement.Parse(File.ReadAllBytes(StatusPath)).GetProperty("message").GetString();

    private sealed class OnStep(Action<long> stepped) : IProgress<JobProgress>
    {
        public void Report(JobProgress value) => stepped(value.Step);
    }
}
