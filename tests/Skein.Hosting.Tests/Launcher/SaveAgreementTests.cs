using System.Collections.Concurrent;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Hosting.Launching;
using Skein.TestKit;

namespace Skein.Hosting.Tests;

/// <summary>What launchers report after a SIGTERM, for which a cancelled token stands.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "Unix")]
public sealed class SaveAgreementTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-agreement-").FullName;
    private readonly ConcurrentQueue<string> said = [];
    private readonly LauncherClock clock = new();

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData(false, 0)]
    [InlineData(true, 2)]
    public async Task Every_node_reports_the_save_of_any(bool isElastic, int saver)
    {
        // The save outlasts the other workers.
        LaunchOptions options = CreateNodes($"[ $RANK = {saver} ] || exit 143; sleep 0.5; exit 75", isElastic);

        Assert.Equal([75, 75, 75], await TerminateAsync(options));
    }

    [Fact]
    public async Task Without_a_save_every_node_reports_an_interruption()
    {
        Task<IEnumerable<int>> codes = TerminateAsync(CreateNodes("exit 143", isElastic: false));
        await WaitUntilStoppedAsync(nodes: 3);
        await clock.AdvanceUntilAsync(codes);

        Assert.Equal([130, 130, 130], await codes);
    }

    [Fact]
    public async Task A_node_that_is_signalled_first_reports_the_save_of_a_later_one()
    {
        LaunchOptions options = CreateNodes("[ $RANK = 2 ] || exit 143; exit 75", isElastic: true);

        Assert.Equal([75, 75, 75], await TerminateAsync(options, isFirstEarly: true));
    }

    [Fact]
    public async Task A_launcher_that_kills_its_workers_says_that_they_had_not_saved()
    {
        Task<IEnumerable<int>> codes = TerminateAsync(CreateOptions(""));
        await clock.ExpireAsync(seconds: 30);
        await clock.ExpireAsync(seconds: 2);

        Assert.Equal(130, Assert.Single(await codes));
        Assert.Contains("had not saved", Assert.Single(said));
    }

    // A node begins one such wait for the other nodes' signals, and another when its worker has ended.
    private async Task WaitUntilStoppedAsync(int nodes)
    {
        for (int wait = 0; wait < 2 * nodes; wait++) await clock.WaitForTimerAsync(seconds: 2);
    }

    private LaunchOptions CreateOptions(string onTermination) => new()
    {
        Program = "sh",
        Arguments = ["-c", $"trap '{onTermination}' TERM; touch {directory}/$RANK; sleep 60 & wait"],
        ProcessesPerNode = 1,
        Grace = TimeSpan.FromSeconds(30),
        Output = LaunchOutput.None,
        LossSurvived = said.Enqueue,
        Clock = clock,
    };

    private LaunchOptions CreateNodes(string onTermination, bool isElastic) => CreateOptions(onTermination) with
    {
        Nodes = 3,
        RendezvousHost = "127.0.0.1",
        RendezvousPort = LoopbackPorts.Free(),
        Secret = JobSecret.Generate(),
        Elastic = isElastic ? new ElasticSize(1, 3) : null,
    };

    private async Task<IEnumerable<int>> TerminateAsync(LaunchOptions options, bool isFirstEarly = false)
    {
        using var signal = new CancellationTokenSource();
        using var first = CancellationTokenSource.CreateLinkedTokenSource(signal.Token);
        Task<LaunchOutcome>[] nodes =
        [
            .. Enumerable.Range(0, options.Nodes)
                .Select(node => Launcher.RunAsync(options with { NodeRank = node }, node == 0 ? first.Token : signal.Token)),
        ];
        Assert.True(SpinWait.SpinUntil(() => Directory.GetFiles(directory).Length == nodes.Length, TimeSpan.FromMinutes(1)));
        if (isFirstEarly)
        {
            await first.CancelAsync();
            await WaitUntilStoppedAsync(nodes: 1);
        }

        await signal.CancelAsync();
        return (await Task.WhenAll(nodes).WaitAsync(TimeSpan.FromMinutes(1))).Select(static outcome => outcome.ExitCode);
    }
}
