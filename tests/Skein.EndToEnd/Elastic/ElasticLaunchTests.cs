using Skein.Collectives.Tests.Rendezvous;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>The launchers of elastic jobs, over workers that do next to nothing.</summary>
[Trait("Part", "clusters")]
[Trait("Platform", "Unix")]
[Trait("Workers", "Cold")]
public sealed class ElasticLaunchTests(RedisServer redis) : IClassFixture<RedisServer>
{
    private static readonly TimeSpan Soon = TimeSpan.FromSeconds(60);

    private readonly int port = LoopbackPorts.Free();
    private readonly string name = Guid.NewGuid().ToString("N");

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task A_node_that_lives_keeps_its_place()
    {
        await using SkeinProcess first = Node(0, "sleep 600"), second = Node(1, "echo ready; sleep 600");
        await second.WaitForLinesAsync(1, static line => line.Contains("ready", StringComparison.Ordinal));
        await using SkeinProcess another = Node(1, "true");
        Assert.Equal(1, await another.ExitAsync(Soon));
        Assert.StartsWith("skein: node 1 has joined already (", Assert.Single(another.Errors), StringComparison.Ordinal);
        Assert.NotEmpty(second.Descendants);
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task The_loss_of_node_0_ends_the_others_where_it_has_the_store()
    {
        await using SkeinProcess first = Node(0, "sleep 600"), second = Node(1, "echo ready; sleep 600");
        await second.WaitForLinesAsync(1, static line => line.Contains("ready", StringComparison.Ordinal));
        first.Signal(SkeinProcess.Kill);
        Assert.Equal(1, await second.ExitAsync(Soon));
        Assert.Equal(
            $"skein: lost the launcher of node 0 at 127.0.0.1:{port}: it has ended, and the job's store with it; with SKEIN_REDIS_STORE "
            + "a job outlives every node", Assert.Single(second.Errors));
        Assert.Empty(second.Descendants);
    }

    [Fact]
    public async Task A_node_that_is_told_to_end_and_saves_nothing_leaves_the_others_to_go_on()
    {
        redis.SkipIfMissing();
        await using SkeinProcess first = NodeOnRedis(0, "echo ready; sleep 600"), second = NodeOnRedis(1, "echo ready; sleep 600");
        await first.WaitForLinesAsync(1, static line => line.Contains("ready", StringComparison.Ordinal));
        await second.WaitForLinesAsync(1, static line => line.Contains("ready", StringComparison.Ordinal));
        first.Signal(SkeinProcess.Terminate);
        Assert.Equal(130, await first.ExitAsync(Soon));

        // It finds its place free, and its processes are known to be others.
        await using SkeinProcess again = NodeOnRedis(0, "echo restarts $SKEIN_RESTARTS");
        Assert.Equal((0, 0), (await again.ExitAsync(Soon), await second.ExitAsync(Soon)));
        Assert.Equal("[0] restarts 1", Assert.Single(again.Output));
        Assert.Empty(second.Errors);

        await using SkeinProcess late = NodeOnRedis(0, "true");
        Assert.Equal(1, await late.ExitAsync(Soon));
        Assert.Equal(
            $"skein: the job has ended already: to start it again, set SKEIN_JOB_ID to a name other than '{name}'",
            Assert.Single(late.Errors));
    }

    [Fact]
    public async Task A_job_of_several_nodes_on_redis_needs_a_name()
    {
        await using SkeinProcess node = Node(0, "true", ("SKEIN_REDIS_STORE", "127.0.0.1:1"));
        Assert.Equal(1, await node.ExitAsync(Soon));
        Assert.StartsWith(
            "skein: an elastic job of 2 nodes with a Redis store needs a name: set SKEIN_JOB_ID", Assert.Single(node.Errors),
            StringComparison.Ordinal);
    }

    /// <summary>As where data are loaded by tasks that block: for longer than a worker may go without a heartbeat.</summary>
    [Fact]
    public async Task A_worker_whose_pool_is_blocked_is_not_taken_for_lost()
    {
        (int code, string[] output, string[] errors) = await SkeinProcess.RunAsync(
            "launch", "-n", "3", "--elastic", "1:3", "--", "dotnet",
            Path.Combine(AppContext.BaseDirectory, "Skein.TestWorker.dll"), "block-pool", "40");
        Assert.True(code == 0, string.Join('\n', errors));
        Assert.Equal(3, output.Count(static line => line.EndsWith("checked", StringComparison.Ordinal)));
    }

    private SkeinProcess NodeOnRedis(int node, string script) =>
        Node(node, script, ("SKEIN_REDIS_STORE", redis.Configuration), ("SKEIN_JOB_ID", name));

    private SkeinProcess Node(int node, string script, params (string, string?)[] variables) => SkeinProcess.Start(
        [("SKEIN_JOB_SECRET", SkeinProcess.Secret(1)), ("SKEIN_TIMEOUT_SECONDS", "60"), .. variables],
        "launch", "-n", "1", "--nodes", "2", "--node-rank", $"{node}", "--rendezvous", $"127.0.0.1:{port}", "--elastic", "1:2", "--", "sh",
        "-c", script);
}
