using System.Runtime.CompilerServices;
using System.Text;
using Skein.Hosting.Clusters;
using Skein.Hosting.Clusters.Slurm;
using Skein.Hosting.Clusters.Ssh;

namespace Skein.Hosting.Tests;

/// <summary>The parts of submitting a job that need no cluster.</summary>
public sealed class ClusterTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-clusters-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("skein train digits", true)]
    [InlineData("taskset -c 0 dotnet /opt/Skein.Cli.dll train", true)]
    [InlineData("dotnet My.dll train", false)]
    [InlineData("train skein", false)]
    public void An_argument_named_train_is_training_only_after_skein(string command, bool expected) =>
        Assert.Equal(expected, NodeCommand.RunsTraining(command.Split(' ')));

    [Theory]
    [InlineData("dotnet My.dll", "run", false, "--run-dir run --checkpoint-on-exit -- dotnet My.dll")]
    [InlineData("dotnet My.dll", "s3://b/run", true, "--run-dir s3://b/run --resume -- dotnet My.dll")]
    [InlineData("dotnet My.dll train", null, true, "-- dotnet My.dll train")]
    [InlineData("skein train x", "run", true, "--run-dir run --resume -- /opt/skein train x")]
    [InlineData("skein evaluate m train", "r", true, "--run-dir r --resume -- /opt/skein evaluate m train")]
    public void A_node_runs_the_program_under_a_launcher(string program, string? run, bool isRestart, string expected)
    {
        string[] words = program.Split(' ');
        var job = new ClusterJob { Program = words[0], Arguments = words[1..], Nodes = 2, RunDirectory = run, Launcher = ["/opt/skein"] };
        Assert.Equal(
            $"/opt/skein launch --nodes 2 --node-rank 1 --rendezvous a:5 -n 1 --grace 30 {expected}",
            string.Join(' ', NodeCommand.Build(job, new NodePlace("1", "a:5"), isRestart)));
    }

    [Theory]
    [InlineData("utf-8")]
    [InlineData("utf-16")]
    public void A_hosts_file_may_have_comments_ports_and_Windows_line_ends(string encoding)
    {
        string path = Path.Combine(directory, "hosts");
        File.WriteAllText(
            path, "# all\r\n\r\n gpu-1\taddress=10.0.0.1 # first\r\nme@b:2222\r\n[::1]:22\r\nfd00::2", Encoding.GetEncoding(encoding));
        IReadOnlyList<SshHost> hosts = SshHost.ReadFile(path);
        Assert.Equal(
            ["-- gpu-1", "-p 2222 -- me@b", "-p 22 -- ::1", "-- fd00::2"], hosts.Select(host => string.Join(' ', host.ToArguments())));
        Assert.Equal("10.0.0.1", hosts[0].Address);
    }

    [Theory]
    [InlineData("-oProxyCommand=x")]
    [InlineData("a;b")]
    [InlineData("$(b)")]
    [InlineData("a:70000")]
    [InlineData("a slots=4")]
    [InlineData("a,b")]
    [InlineData("a address=")]
    public void An_invalid_line_of_a_hosts_file_is_named(string line)
    {
        string path = Path.Combine(directory, "hosts");
        File.WriteAllText(path, $"good\n{line}\n");
        ClusterException error = Assert.Throws<ClusterException>(() => SshHost.ReadFile(path));
        Assert.True(error.IsBadRequest);
        Assert.StartsWith($"{path}, line 2: '{line}'", error.Message, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("COMPLETED|0|2", "None", JobState.Succeeded, 0)]
    [InlineData("FAILED|1792|2", "NonZeroExitCode", JobState.Failed, 7)]
    [InlineData("FAILED|7:0|2", "NonZeroExitCode", JobState.Failed, 7)]
    [InlineData("FAILED|0:9|2", "RaisedSignal", JobState.Failed, 137)]
    [InlineData("FAILED|9|2", "RaisedSignal", JobState.Failed, 137)]
    [InlineData("FAILED|4021|2", "JobLaunchFailure", JobState.Failed, 1)]
    [InlineData("TIMEOUT|0|2", "TimeLimit", JobState.Failed, 1)]
    [InlineData("COMPLETING|0|2", "None", JobState.Running, null)]
    [InlineData("REQUEUED|0|2", "None", JobState.Pending, null)]
    public void A_line_of_squeue_gives_the_state_and_the_exit_code(string fields, string reason, JobState state, int? code)
    {
        SlurmQueue entry = SlurmQueue.Parse($"12|{fields}|2026-01-02T03:04:05|mine|{reason}|skein|/a|b|")!;
        Assert.Equal((state, code, 2), (entry.Status.State, entry.Status.ExitCode, entry.Status.Restarts));
        Assert.Equal(Path.Join("/a|b", "mine-12.log"), entry.Job.Details["log"]);
    }

    [Fact]
    public void The_exit_code_of_an_ssh_job_is_that_of_the_node_which_failed_by_itself()
    {
        NodeEnd[] ends = [new("a", 130, SshScripts.Aborted), new("b", 2, null), new("c", 1, null), new("d", 0, null)];
        Assert.Equal(2, NodeEnd.StatusOf(ends, isElastic: false).ExitCode);
        Assert.Equal(JobState.Succeeded, NodeEnd.StatusOf(ends, isElastic: true).State);
    }

    [Fact]
    public async Task A_watch_that_ends_early_is_an_error_and_leaves_the_job_running()
    {
        var backend = new Backend(new JobStatus(JobState.Running));
        var runner = new ClusterRunner(backend) { Registry = new JobRegistry(directory), Output = null, Progress = static _ => { } };
        await Assert.ThrowsAsync<ClusterException>(
            () => runner.RunAsync(new ClusterJob { Program = "x", Name = "job" }, TestContext.Current.CancellationToken));
        Assert.False(backend.IsCancelled);
        Assert.Null(runner.Registry.Find("job")!.Result);
    }

    [Fact]
    public async Task A_finished_job_is_cleaned_up_and_its_result_is_recorded()
    {
        var backend = new Backend(new JobStatus(JobState.Pending), new JobStatus(JobState.Failed, "why") { ExitCode = 7, Restarts = 2 });
        List<string> lines = [];
        var runner = new ClusterRunner(backend) { Registry = new JobRegistry(directory), Output = lines.Add, Progress = static _ => { } };
        JobRecord record = await runner.RunAsync(new ClusterJob { Program = "x", Name = "job" }, TestContext.Current.CancellationToken);
        Assert.Equal(["line"], lines);
        Assert.True(backend.IsCancelled);
        Assert.Equal("failed with exit code 7 after 2 restarts: why", $"{record.Result}");
        Assert.Equal(record.Result, new JobRegistry(directory).Find("job")!.Result);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task The_output_of_a_job_outlives_its_clean_up(bool isDetached)
    {
        CancellationToken token = TestContext.Current.CancellationToken;
        var backend = new Backend(new JobStatus(JobState.Succeeded));
        var runner = new ClusterRunner(backend) { Registry = new(directory), Output = static _ => { }, Progress = static _ => { } };
        JobRecord record = await runner.RunAsync(new ClusterJob { Program = "x", Name = "job", Detach = isDetached }, token);
        await runner.CancelAsync(record.Job, token);
        List<string> lines = [];
        await runner.ReadLogsAsync(record.Job, follow: false, lines.Add, token);
        Assert.Equal(["line"], lines);

        SubmittedJob namesake = await runner.SubmitAsync(new ClusterJob { Program = "x", Name = "job" }, token);
        Assert.False(await runner.ReadLogsAsync(namesake, follow: false, lines.Add, token));
    }

    [Theory]
    [InlineData("{")]
    [InlineData("""{"format":"skein-job","version":1}""")]
    [InlineData("""{"format":"skein-job","version":2}""")]
    public void A_corrupt_or_newer_record_does_not_hide_the_others(string text)
    {
        var registry = new JobRegistry(directory);
        registry.Save(new JobRecord(new SubmittedJob("ssh", "good", "1")));
        File.WriteAllText(Path.Combine(directory, "bad.json"), text);
        List<string> skipped = [];
        Assert.Equal("good", Assert.Single(registry.List(skipped.Add)).Job.Name);
        Assert.Contains("bad.json", Assert.Single(skipped), StringComparison.Ordinal);
        Assert.Throws<InvalidDataException>(() => registry.Find("bad"));
    }

    private sealed class Backend(params JobStatus[] statuses) : IClusterBackend, IDiscardsLogs
    {
        public bool IsCancelled { get; private set; }

        public string Describe(ClusterJob job) => "";

        public Task<SubmittedJob> SubmitAsync(ClusterJob job, CancellationToken cancellationToken) =>
            Task.FromResult(new SubmittedJob("test", job.Name, "1"));

        public IAsyncEnumerable<JobStatus> WatchAsync(SubmittedJob job, CancellationToken cancellationToken) =>
            statuses.ToAsyncEnumerable();

        public async IAsyncEnumerable<string> ReadLogsAsync(
            SubmittedJob job, bool follow, [EnumeratorCancellation] CancellationToken cancellationToken)
        {
            if (!IsCancelled) yield return "line";
            await Task.Yield();
        }

        public Task CancelAsync(SubmittedJob job, CancellationToken cancellationToken) => Task.FromResult(IsCancelled = true);

        public Task<IReadOnlyList<SubmittedJob>> ListAsync(CancellationToken cancellationToken) => throw new NotSupportedException();
    }
}
