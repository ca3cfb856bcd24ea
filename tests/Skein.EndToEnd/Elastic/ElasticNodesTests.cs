using System.Globalization;
using System.Text.Json;
using Skein.Collectives.Tests.Rendezvous;
using Skein.TestKit;
using Skein.Training.Checkpointing;

namespace Skein.EndToEnd;

/// <summary>
/// Elastic jobs over several launchers, whose nodes are lost and come back. That nothing was trained twice, or by two jobs, is shown
/// by the replay: without any fault it ends with the same bits.
/// </summary>
[Trait("Part", "faults")]
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class ElasticNodesTests(RedisServer redis) : IClassFixture<RedisServer>, IAsyncDisposable
{
    private const int Stop = 19;
    private const int Continue = 18;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-elastic-").FullName;
    private readonly string name = Guid.NewGuid().ToString("N");
    private readonly int port = LoopbackPorts.Free();
    private readonly List<SkeinProcess> started = [];
    private NetworkOfHosts? network;
    private int nodeCount = 3;
    private string[] launchOptions = [];
    private string[] trainOptions = [];
    // At a tenth of a second each, long enough for what is to happen; who is alone needs no network, and is done at once.
    private int steps = 300;

    private string Run => Path.Combine(folder, "run");

    public async ValueTask DisposeAsync()
    {
        foreach (SkeinProcess process in started) await process.DisposeAsync();
        network?.Dispose();
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    public async Task The_job_continues_without_a_killed_node_and_grows_when_the_node_returns()
    {
        nodeCount = 2;
        steps = 1_000_000;
        // The latency does not slow a node that is alone.
        trainOptions = ["--straggler", "0:50"];
        SkeinProcess[] nodes = await StartAsync();
        nodes[1].Signal(SkeinProcess.Kill);
        await SizesAsync(2, 1);
        await nodes[1].NothingLeftAsync(SkeinProcess.Prompt);
        nodes[1] = Node(1);
        await SizesAsync(2, 1, 2);
        await StopAndFinishAsync(nodes);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Who_is_killed_or_stands_still_is_taken_back_and_a_node_that_is_told_to_end_has_all_save()
    {
        steps = 1_000_000;
        SkeinProcess[] nodes = await StartAsync();
        nodes[2].Signal(SkeinProcess.Kill);
        await SizesAsync(3, 2);
        await nodes[2].NothingLeftAsync(SkeinProcess.Prompt);
        nodes[2] = Node(2);
        await SizesAsync(3, 2, 3);

        int worker = nodes[1].Worker(1);
        foreach (int[] before in (int[][])[[3, 2, 3], [3, 2, 3, 2, 3]])
        {
            SkeinProcess.Signal(worker, Stop);
            await SizesAsync([.. before, 2]);
            SkeinProcess.Signal(worker, Continue);
            await SizesAsync([.. before, 2, 3]);
        }

        nodes[1].Signal(SkeinProcess.Terminate);
        foreach (SkeinProcess node in nodes)
        {
            int code = await node.ExitAsync();
            Assert.True(code == 75, $"{code}: {string.Join('\n', node.Output.Concat(node.Errors))}");
            Assert.Empty(node.Descendants);
        }

        string saved = Directory.EnumerateDirectories(Path.Combine(Run, "checkpoints"), "step-*").Max()!;
        steps = int.Parse(saved[^8..], CultureInfo.InvariantCulture) + 20;
        await EndAsync([.. Enumerable.Range(0, nodeCount).Select(node => Node(node, options: ["--resume"]))], Run);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task With_the_store_on_Redis_the_first_node_may_be_lost_as_well()
    {
        redis.SkipIfMissing();
        steps = 1_000_000;
        SkeinProcess[] nodes = await StartAsync(onRedis: true);
        nodes[0].Signal(SkeinProcess.Kill);
        await SizesAsync(3, 2);
        await nodes[0].NothingLeftAsync(SkeinProcess.Prompt);
        nodes[0] = Node(0, onRedis: true);
        await SizesAsync(3, 2, 3);
        await StopAndFinishAsync(nodes);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_preemptible_host_that_shuts_down_leaves_alone_and_a_cancellation_saves()
    {
        redis.SkipIfMissing();
        steps = 1_000_000;
        launchOptions = ["--preemptible"];
        SkeinProcess[] nodes = await StartAsync(onRedis: true);
        // A shutdown signals every process of the host.
        SkeinProcess.Signal(nodes[0].Worker(0), SkeinProcess.Terminate);
        nodes[0].Signal(SkeinProcess.Terminate);
        Assert.Equal(75, await nodes[0].ExitAsync());
        await SizesAsync(3, 2);
        var checkpoints = new FolderStorage(Path.Combine(Run, "checkpoints"));
        Assert.Empty(Checkpoint.CompletedSteps(checkpoints));

        foreach (SkeinProcess node in nodes[1..]) node.Signal(SkeinProcess.Terminate);
        foreach (SkeinProcess node in nodes[1..]) Assert.Equal(75, await node.ExitAsync());
        Assert.True(Checkpoint.Open(checkpoints).Index.Step >= Members(Run)[1].GetProperty("step").GetInt64());
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task The_store_moves_away_from_preempted_hosts_and_their_replacements_find_it()
    {
        steps = 1_000_000;
        launchOptions = ["--preemptible"];
        SkeinProcess[] nodes = await StartAsync();
        List<int> sizes = [3];
        foreach (int node in (int[])[0, 1])
        {
            nodes[node].Signal(SkeinProcess.Terminate);
            Assert.Equal(75, await nodes[node].ExitAsync());
            await SizesAsync([.. sizes, 2]);
            nodes[node] = Node(node);
            sizes.AddRange([2, 3]);
            await SizesAsync([.. sizes]);
        }

        await StopAndFinishAsync(nodes);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Only_the_part_of_a_network_that_has_the_store_goes_on_be_it_the_smaller_one()
    {
        network = NetworkOfHosts.Create(nodeCount);
        Assert.SkipWhen(network is null, "needs root, ip and nft (Debian: iproute2, nftables), and a kernel that lets them");
        // Alone, node 0 could otherwise finish before the others are back.
        steps = 1_000_000;
        trainOptions = ["--straggler", "0:50"];
        SkeinProcess[] nodes = await StartAsync();
        network.CutOff(2);
        await SizesAsync(3, 2);
        network.Heal(2);
        await SizesAsync(3, 2, 3);
        network.CutOff(0);
        await SizesAsync(3, 2, 3, 1);
        network.Heal(0);
        await SizesAsync(3, 2, 3, 1, 3);
        await StopAndFinishAsync(nodes);
        // Whoever leads ranks writes what they do.
        Assert.All([1, 2], node => Assert.Empty(Directory.EnumerateFiles(RunOf(node), "*.jsonl")));
    }

    private static int[] Sizes(string run) => [.. Members(run).Select(static line => line.GetProperty("world_size").GetInt32())];

    private static JsonElement[] Members(string run)
    {
        string path = Path.Combine(run, "membership.jsonl");
        return File.Exists(path) ? [.. File.ReadLines(path).Select(TrainingResult.Parse)] : [];
    }

    /// <summary>Hosts of a network share no folder.</summary>
    private string RunOf(int node) => network is null ? Run : $"{Run}-{node}";

    private async Task<SkeinProcess[]> StartAsync(bool onRedis = false)
    {
        SkeinProcess[] nodes = [.. Enumerable.Range(0, nodeCount).Select(node => Node(node, onRedis))];
        await TrainingResult.FirstStepAsync(RunOf(0));
        return nodes;
    }

    private SkeinProcess Node(int node, bool onRedis = false, params string[] options)
    {
        // No test disturbs a resumed job, so it needs new processes only to enter a network.
        string[] skein = options.Contains("--resume") && network is null ? SkeinProcess.WarmCommandLine : SkeinProcess.Command;
        string[] command =
        [
            .. skein, "launch", "-n", "1", "--nodes", $"{nodeCount}", "--node-rank", $"{node}",
            "--rendezvous", $"{(network is null ? "127.0.0.1" : NetworkOfHosts.AddressOf(0))}:{port}", "--elastic", $"1:{nodeCount}",
            "--run-dir", RunOf(node), .. launchOptions,
            // So that it takes a while, and no processor.
            "--emulate-latency", "25ms",
            "--", .. skein, "train", "digits", "--epochs", "1000000", "--max-steps", $"{steps}", "--json",
            .. trainOptions, .. options,
        ];
        if (network is not null) command = ["ip", "netns", "exec", network.NameOf(node), .. command];
        (string, string?)[] variables =
        [
            ("SKEIN_JOB_SECRET", SkeinProcess.Secret(1)),
            .. onRedis ? [("SKEIN_REDIS_STORE", redis.Configuration), ("SKEIN_JOB_ID", name)] : Array.Empty<(string, string?)>(),
        ];
        started.Add(SkeinProcess.StartProgram(command[0], variables, command[1..]));
        return started[^1];
    }

    private static bool OccurInOrder(int[] sizes, int[] history)
    {
        int found = 0;
        foreach (int size in history)
        {
            if (found < sizes.Length && size == sizes[found]) found++;
        }

        return found == sizes.Length;
    }

    /// <summary>Waits until the job has had generations of these sizes. A stalled worker may add others between them.</summary>
    private async Task SizesAsync(params int[] sizes)
    {
        using var limit = new CancellationTokenSource(TimeSpan.FromSeconds(60));
        while (!OccurInOrder(sizes, Sizes(RunOf(0))))
        {
            Assert.False(limit.IsCancellationRequested, $"{string.Join(", ", sizes)} expected, but {string.Join(", ", Sizes(RunOf(0)))}");
            await Task.Delay(20);
        }
    }

    /// <summary>Stops an endless job, and resumes it for a few last steps.</summary>
    private async Task StopAndFinishAsync(SkeinProcess[] nodes)
    {
        foreach (SkeinProcess node in nodes) node.Signal(SkeinProcess.Terminate);
        foreach (SkeinProcess node in nodes) Assert.Equal(75, await node.ExitAsync());
        steps = (int)Checkpoint.Open(new FolderStorage(Path.Combine(RunOf(0), "checkpoints"))).Index.Step + 5;
        Assert.True(steps > Members(RunOf(0))[^1].GetProperty("step").GetInt64());
        await EndAsync([.. Enumerable.Range(0, nodeCount).Select(node => Node(node, options: ["--resume"]))], RunOf(0));
    }

    private async Task EndAsync(SkeinProcess[] nodes, string run)
    {
        foreach (SkeinProcess node in nodes)
        {
            int code = await node.ExitAsync();
            Assert.True(code == 0, string.Join('\n', node.Errors));
            Assert.Empty(node.Descendants);
        }

        JsonElement trained = TrainingResult.Parse(await File.ReadAllTextAsync(Path.Combine(run, "summary.json")));
        await using var replay = SkeinProcess.StartWarm("replay", run, "--json");
        JsonElement undisturbed = await TrainingResult.OfAsync(replay);
        Assert.Equal(undisturbed.Checksum(), trained.Checksum());
        Assert.Equal(undisturbed.Losses(), trained.Losses());
        Assert.Equal(steps, trained.Losses().Length);
    }
}
