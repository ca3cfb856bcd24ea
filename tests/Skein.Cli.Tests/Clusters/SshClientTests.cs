using Skein.Hosting.Clusters;

namespace Skein.Cli.Tests.Clusters;

/// <summary>The SSH back end against a stand-in for <c>ssh</c>, which runs commands here with a home folder for each host.</summary>
[Trait("Platform", "Linux")]
public sealed class SshClientTests : IDisposable
{
    private readonly ClusterSandbox box = new();

    public void Dispose() => box.Dispose();

    [Fact]
    public async Task A_job_with_a_lost_host_is_read_and_cancelled_on_the_others()
    {
        StandIn("if [[ -e $box/gone-$host ]]; then echo 'ssh: connect to host: No route to host' >&2; exit 255; fi");
        // Node 1 ends at once, and node 0 waits for SIGTERM.
        box.Script("bin/launcher", "echo \"node $5\"; ((!$5)) && exec sleep 120");
        using var backend = new SshBackend(new SshHost("one"), new SshHost("two"));
        await new ClusterRunner(backend) { Progress = static _ => { } }.SubmitAsync(
            new ClusterJob { Program = "true", Name = "a", Nodes = 2, Elastic = new(1, 2), Launcher = ["launcher"], Detach = true });
        box.Write("gone-two", "");

        Assert.Contains("is running: cannot reach host two", (await InProcess.RunAsync("jobs", "status", "a")).Output[0]);
        (int code, string[] output, string[] errors) = await InProcess.RunAsync("jobs", "cancel");
        Assert.Equal(0, code);
        Assert.EndsWith("was cancelled", output[0]);
        Assert.Contains("host two", Assert.Single(errors));
        Assert.Equal("143\n", await File.ReadAllTextAsync(Directory.GetFiles(box.PathOf("one"), "exit", SearchOption.AllDirectories)[0]));
        Assert.Equal(["node 0"], (await InProcess.RunAsync("jobs", "logs", "a")).Output);
    }

    [Fact]
    public async Task A_dropped_login_is_repeated_and_a_job_without_a_record_is_unknown()
    {
        StandIn("if mkdir \"$box/dropped\"; then echo 'kex_exchange_identification: read: Connection reset by peer' >&2; exit 255; fi");
        ClusterSandbox.Register("ssh", "a", ("hosts", "one"), ("detached", "true"));
        Assert.Equal(["job a (ssh 1) is unknown: host one has no record of it"], (await InProcess.RunAsync("jobs", "status", "a")).Output);
        Assert.Null(JobRegistry.Default.Find("a")!.Result);
    }

    [Fact]
    public async Task A_current_runtime_in_the_home_folder_beats_an_older_one_on_the_PATH()
    {
        StandIn("unset DOTNET_ROOT");
        box.Script("bin/dotnet", "echo 'Microsoft.AspNetCore.App 8.0.11 [/old]'");
        box.Script("one/.dotnet/dotnet", "echo 'Microsoft.AspNetCore.App 11.0.1 [/new]'");
        using var backend = new SshBackend(new SshHost("one"));
        List<string> lines = [];
        await new ClusterRunner(backend) { Output = lines.Add, Progress = static _ => { } }
            .RunAsync(new ClusterJob { Program = "true", Launcher = ["dotnet", "skein"] });
        Assert.Equal(["Microsoft.AspNetCore.App 11.0.1 [/new]"], lines);
    }

    private void StandIn(string before) => box.Script("bin/ssh", $"""
        while [[ $1 != -- ]]; do shift; done
        host=$2
        {before}
        export HOME=$box/$host
        unset XDG_STATE_HOME XDG_CACHE_HOME SSH_CONNECTION
        mkdir -p "$HOME" && exec sh -c "$3"
        """);
}
