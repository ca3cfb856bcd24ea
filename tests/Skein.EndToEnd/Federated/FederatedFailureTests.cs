using Skein.Federated.Ledger;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>A coordinator and a device as processes, of which one has a bad line, clock or disk.</summary>
[Trait("Part", "faults")]
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class FederatedFailureTests(TrainingRuns runs) : IDisposable
{
    private const int Rounds = 12;
    private static readonly string[] Training = ["--strategy", "fedavgm:0.5", "--local-epochs", "1", "--learning-rate", "0.1"];

    private readonly string directory = Directory.CreateTempSubdirectory("skein-trouble-").FullName;

    private string State => Path.Combine(directory, "state");

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Updates_arrive_over_a_slow_line_with_gaps_from_a_device_whose_clock_is_off()
    {
        using NetworkOfHosts? network = NetworkOfHosts.Create(2);
        Assert.SkipWhen(
            network is null || !network.Slow(1),
            "needs root, ip, tc and nft (Debian: iproute2, nftables), and a kernel that lets them");
        Assert.SkipUnless(File.Exists("/usr/bin/faketime"), "faketime is not installed (Debian: apt-get install faketime)");
        await using SkeinProcess server = SkeinProcess.StartProgram(
            "ip", [],
            ["netns", "exec", network.NameOf(0), "dotnet", SkeinProcess.Program, .. Server($"{NetworkOfHosts.AddressOf(0)}:7443", 3)]);
        await server.AddressAsync();
        await using SkeinProcess device = SkeinProcess.StartProgram(
            "ip", [("FAKETIME_DONT_FAKE_MONOTONIC", "1")],
            [
                "netns", "exec", network.NameOf(1), "faketime", "-f", "+400d", "dotnet", SkeinProcess.Program,
                .. Device($"{NetworkOfHosts.AddressOf(0)}:7443", State), "--verbose",
            ]);
        await device.WaitForLinesAsync(1, static line => line.Contains("has trained", StringComparison.Ordinal));
        network.CutOff(1);
        // benchmarks/README.md has a longer one.
        await Task.Delay(TimeSpan.FromSeconds(int.Parse(Environment.GetEnvironmentVariable("SKEIN_TEST_GAP_SECONDS") ?? "5")));
        network.Heal(1);
        Assert.Equal(await SimulateAsync(3), (await TrainingResult.OfAsync(server)).Checksum());
        await TrainingResult.OfAsync(device);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_coordinator_with_a_full_disk_says_so_and_goes_on_when_there_is_room()
    {
        Namespaces.SkipUnlessAllowed();
        Directory.CreateDirectory(State);
        await using SkeinProcess server = SkeinProcess.StartProgram(
            "unshare", [],
            [
                "--mount", "sh", "-c", "mount -t tmpfs -o size=2m tmpfs \"$0\" && exec \"$@\"", State, "dotnet", SkeinProcess.Program,
                .. Server($"127.0.0.1:{LoopbackPorts.Free()}", Rounds),
            ]);
        string address = await server.AddressAsync(), seen = $"/proc/{server.Id}/root{State}", ballast = Path.Combine(seen, "ballast");
        await using SkeinProcess device = SkeinProcess.Start(Device(address, seen));
        await server.WaitForLinesAsync(1, static line => line.StartsWith("round 1/", StringComparison.Ordinal));
        await using (var file = new FileStream(ballast, FileMode.Create, FileAccess.Write, FileShare.None, bufferSize: 0))
        {
            Assert.Throws<IOException>(Fill);

            void Fill()
            {
                while (true) file.Write(new byte[4096]);
            }
        }

        await server.WaitForLinesAsync(1, static line => line.Contains("No space left on device", StringComparison.Ordinal));
        File.Delete(ballast);
        Assert.Equal(await SimulateAsync(Rounds), (await TrainingResult.OfAsync(server)).Checksum());
        await TrainingResult.OfAsync(device);
    }

    [Fact]
    public async Task A_round_that_a_full_disk_has_kept_out_of_the_ledger_is_in_it_once_when_there_is_room()
    {
        Namespaces.SkipUnlessAllowed();
        await using SkeinProcess disk = SkeinProcess.StartProgram(
            "unshare", [], ["--mount", "sh", "-c", "mount -t tmpfs -o size=1 tmpfs \"$0\" && echo ready && exec sleep 600", directory]);
        await disk.WaitForLinesAsync(1, static line => line == "ready");
        string ballast = $"/proc/{disk.Id}/root{directory}/ballast", path = Path.ChangeExtension(ballast, "jsonl");
        await File.WriteAllTextAsync(ballast, "takes the only page");
        var entry = new LedgerEntry(1, ["0"], 1, [], IsApplied: true, IsSecure: false, Privacy: null, Model: "");
        using (var ledger = new RoundLedger(path))
        {
            Assert.Throws<IOException>(() => ledger.Add(entry));
            File.Delete(ballast);
            ledger.Add(entry);
        }

        Assert.Single(RoundLedger.Verify(path, out _));
    }

    private string[] Server(string listen, int rounds) =>
    [
        "federated", "server", "--listen", listen, "--state", State, .. Training, "--rounds", $"{rounds}", "--min-clients", "1", "--json",
        "--run-dir", Path.Combine(directory, "run"),
    ];

    private string[] Device(string address, string state) =>
    [
        "federated", "client", "--server", $"https://{address}", "--token-file", Path.Combine(state, "enrolment.token"),
        "--server-certificate", Path.Combine(state, "server.crt"), "--state", Path.Combine(directory, "device"), "--json",
    ];

    private async Task<string> SimulateAsync(int rounds)
    {
        string[] output = await runs.CommandAsync(
        [
            "federated", "simulate", "--clients", "1", .. Training, "--rounds", $"{rounds}", "--json", "--run-dir",
            Path.Combine(directory, "simulated"),
        ]);
        return TrainingResult.Parse(output[^1]).Checksum()!;
    }
}
