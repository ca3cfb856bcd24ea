using Skein.Hosting.Observability.Traces;

namespace Skein.EndToEnd;

/// <summary>Two hosts, each a network namespace of this machine: one's clock is wrong, and its cable is slow in one direction.</summary>
[Trait("Part", "clusters")]
[Trait("Platform", "Linux")]
public sealed class ClockTests : IDisposable
{
    private const int Ahead = 60;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-clocks-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Clocks_a_minute_apart_are_compared_over_a_network_whose_delays_differ_by_direction()
    {
        using NetworkOfHosts? network = NetworkOfHosts.Create(2);
        bool isReady = network?.Slow(1, "4mbit") == true && File.Exists("/usr/bin/faketime");
        Assert.SkipUnless(isReady, "needs root, ip, tc, nft and faketime (Debian: iproute2, nftables, faketime)");
        await using SkeinProcess first = Node(0), second = Node(1, "faketime", "-f", $"+{Ahead}s");
        Assert.Equal((0, 0), (await first.ExitAsync(), await second.ExitAsync()));

        RankSummary other = TraceSummary.Of(directory).Ranks[1];
        Assert.InRange(-Ahead, other.ClockLeast!.Value, other.ClockMost!.Value);
        Assert.InRange(other.ClockMost.Value - other.ClockLeast.Value, 0, 0.1);

        SkeinProcess Node(int host, params string[] clock) => SkeinProcess.StartProgram(
            "ip",
            [
                ("SKEIN_JOB_SECRET", SkeinProcess.Secret(1)), ("OMP_NUM_THREADS", "1"), ("SKEIN_TRANSPORT", "tcp"),
                ("FAKETIME_DONT_FAKE_MONOTONIC", "1"), ("DONT_FAKE_MONOTONIC", "1"), ("NO_FAKE_STAT", "1"),
            ],
            [
                "netns", "exec", network!.NameOf(host), .. clock, "dotnet", SkeinProcess.Program, "launch", "-n", "1", "--nodes", "2",
                "--node-rank", $"{host}", "--rendezvous", $"{NetworkOfHosts.AddressOf(0)}:29400", "--run-dir", directory, "--trace", "--",
                "dotnet", SkeinProcess.Program, "train", "digits", "--strategy", "ddp", "--max-steps", "40",
            ]);
    }
}
