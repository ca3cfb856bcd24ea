using System.Collections.Concurrent;
using System.Net;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.Core.Runs;
using Skein.Hosting.Launching;
using Skein.TestKit;

namespace Skein.Hosting.Tests;

/// <summary>Three preemptible launchers in this process, for which a cancelled token is a SIGTERM.</summary>
[Trait("Tier", "Full")]
public sealed class NodeDepartureTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-departure-").FullName;
    private readonly CancellationTokenSource[] signals = [new(), new(), new()];
    private readonly LauncherClock clock = new();

    public void Dispose()
    {
        foreach (CancellationTokenSource signal in signals) signal.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Theory]
    [InlineData(2, new[] { 2 })]
    [InlineData(2, new[] { 0 })]
    [InlineData(1, new[] { 0, 1 })]
    [Trait("Platform", "Unix")]
    public async Task Any_node_leaves_alone_unless_too_few_would_remain(int min, int[] leaving)
    {
        Task<LaunchOutcome>[] nodes = Start(min);
        int[] staying = [.. Enumerable.Range(0, nodes.Length).Except(leaving)];

        foreach (int node in leaving)
        {
            await signals[node].CancelAsync();
            Assert.Equal(75, (await nodes[node]).ExitCode);
            Assert.Empty(Directory.GetFiles(directory, "saved-*"));
            Assert.DoesNotContain(staying, other => nodes[other].IsCompleted);
        }

        await signals[staying[^1]].CancelAsync();
        Assert.All(await Task.WhenAll(nodes), static outcome => Assert.Equal(75, outcome.ExitCode));
        IEnumerable<string?> saved = Directory.GetFiles(directory, "saved-*").Select(Path.GetFileName).Order();
        Assert.Equal(staying.Select(static node => $"saved-{node}"), saved);
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public async Task A_first_node_that_returns_to_a_finished_run_does_not_train_again()
    {
        await File.WriteAllTextAsync(Path.Combine(directory, "summary.json"), "{}");
        LaunchOptions late = CreateOptions(min: 1) with { RunDirectory = directory, Clock = clock };

        var error = await Assert.ThrowsAsync<LaunchException>(() => clock.AdvanceUntilAsync(Launcher.RunAsync(late)));

        Assert.Contains("holds a finished run", error.Message);
        Assert.Equal(["summary.json"], Directory.GetFiles(directory).Select(Path.GetFileName));
    }

    [Fact]
    public async Task A_store_that_moves_applies_every_request_once_and_keeps_waiting_readers()
    {
        const int Clients = 4, Additions = 400;
        var secret = JobSecret.Generate();
        var timeout = TimeSpan.FromSeconds(30);
        await using var first = TcpStoreServer.Start(new(IPAddress.Loopback, 0), secret);
        await using var second = TcpStoreServer.Start(new(IPAddress.Loopback, 0), secret);
        await using TcpStore client = await TcpStore.ConnectAsync("127.0.0.1", first.Endpoint.Port, secret, timeout);
        Task<byte[]> waiting = client.GetAsync("late", timeout);
        var sums = new ConcurrentBag<long>();
        Task moving = Task.CompletedTask;

        await Parallel.ForAsync(0, Additions, new ParallelOptions { MaxDegreeOfParallelism = Clients }, async (addition, token) =>
        {
            if (addition == Additions / 2) moving = first.MoveAsync(second.Store, $"{second.Endpoint}", token);
            sums.Add(await client.AddAsync("count", 1, token));
        });
        await moving;
        await second.Store.SetAsync("late", new byte[] { 7 });

        Assert.Equal(Enumerable.Range(1, Additions).Select(static sum => (long)sum), sums.Order());
        Assert.Equal(Additions, await second.Store.AddAsync("count", 0));
        Assert.Equal([7], await waiting);
    }

    private LaunchOptions CreateOptions(int min)
    {
        string save = $"[ -e $SKEIN_STOP_FILE ] && touch {directory}/saved-$RANK; exit 75";
        return new LaunchOptions
        {
            Program = "sh",
            Arguments = ["-c", $"trap '{save}' TERM; touch {directory}/started-$RANK; sleep 60 & wait"],
            ProcessesPerNode = 1,
            Nodes = signals.Length,
            RendezvousHost = "127.0.0.1",
            RendezvousPort = LoopbackPorts.Free(),
            Secret = JobSecret.Generate(),
            Elastic = new ElasticSize(min, signals.Length),
            Preemptible = true,
            Grace = TimeSpan.FromSeconds(30),
            Output = LaunchOutput.None,
        };
    }

    private Task<LaunchOutcome>[] Start(int min)
    {
        LaunchOptions options = CreateOptions(min);
        Task<LaunchOutcome>[] nodes =
            [.. signals.Select((signal, node) => Launcher.RunAsync(options with { NodeRank = node }, signal.Token))];
        Assert.True(SpinWait.SpinUntil(() => Directory.GetFiles(directory, "started-*").Length == nodes.Length, TimeSpan.FromMinutes(1)));
        return nodes;
    }
}
