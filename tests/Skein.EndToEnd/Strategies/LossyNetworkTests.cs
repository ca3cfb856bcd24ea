using System.ComponentModel;
using System.Diagnostics;
using System.Text.Json;
using System.Text.RegularExpressions;

namespace Skein.EndToEnd;

/// <summary>Two hosts, each a network namespace of this machine, and a cable between them that loses packets.</summary>
[Trait("Part", "faults")]
[Trait("Platform", "Linux")]
public sealed partial class LossyNetworkTests(TrainingRuns runs) : IDisposable
{
    private static readonly (string, string?)[] Variables =
        [("SKEIN_JOB_SECRET", SkeinProcess.Secret(1)), ("SKEIN_TIMEOUT_SECONDS", "60"), ("OMP_NUM_THREADS", "1")];
    private static readonly string[] Training =
        ["train", "digits", "--strategy", "ddp", "--max-steps", "40", "--transport", "tcp", "--json"];

    private readonly string[] hosts = [.. Enumerable.Range(0, 2).Select(static host => $"skein-{Environment.ProcessId}-{host}")];

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Two_hosts_that_lose_every_fiftieth_packet_train_to_the_bits_of_one()
    {
        Assert.SkipUnless(Connect(), "needs root, ip and nft (Debian: iproute2, nftables), and a kernel that lets them");
        await using SkeinProcess first = Node(0), second = Node(1);
        Assert.Equal((0, 0), (await first.ExitAsync(), await second.ExitAsync()));
        JsonElement apart = TrainingResult.Parse(first.Output[^1]["[0] ".Length..]);
        Assert.All(hosts, static host => Assert.NotEqual(0, Lost(host)));

        JsonElement together = await runs.OnceAsync([.. Training[1..^1], "--workers", "2"]);
        Assert.Equal(together.Losses(), apart.Losses());
        Assert.Equal(together.Checksum(), apart.Checksum());
    }

    public void Dispose()
    {
        foreach (string host in hosts) Run("ip", "netns", "delete", host);
    }

    private SkeinProcess Node(int host) => SkeinProcess.StartProgram(
        "ip", Variables,
        [
            "netns", "exec", hosts[host], "dotnet", SkeinProcess.Program, "launch", "-n", "1", "--nodes", "2", "--node-rank", $"{host}",
            "--rendezvous", "10.83.0.1:29400", "--", "dotnet", SkeinProcess.Program, .. Training,
        ]);

    private bool Connect()
    {
        if (!hosts.All(static host => Run("ip", "netns", "add", host).Worked)) return false;
        bool isThere = Run("ip", "-n", hosts[0], "link", "add", "cable", "type", "veth", "peer", "name", "cable", "netns", hosts[1]).Worked;
        foreach ((int index, string host) in hosts.Index())
        {
            isThere = isThere
                && Run("ip", "-n", host, "address", "add", $"10.83.0.{index + 1}/24", "dev", "cable").Worked
                && Run("ip", "-n", host, "link", "set", "cable", "up").Worked
                && Run("ip", "-n", host, "link", "set", "lo", "up").Worked
                && Run(
                    "ip", "netns", "exec", host, "nft",
                    "add table ip loss; add chain ip loss arriving { type filter hook input priority 0; }; "
                    + "add rule ip loss arriving iifname cable numgen inc mod 50 25 counter drop").Worked;
        }

        return isThere;
    }

    private static long Lost(string host) =>
        long.Parse(Packets().Match(Run("ip", "netns", "exec", host, "nft", "list", "ruleset").Output).Groups[1].Value);

    private static (bool Worked, string Output) Run(string program, params string[] arguments)
    {
        try
        {
            var start = new ProcessStartInfo(program, arguments) { RedirectStandardOutput = true, RedirectStandardError = true };
            using var process = Process.Start(start)!;
            string output = process.StandardOutput.ReadToEnd();
            process.WaitForExit();
            return (process.ExitCode == 0, output);
        }
        catch (Win32Exception)
        {
            return (false, "");
        }
    }

    [GeneratedRegex(@"counter packets (\d+)")]
    private static partial Regex Packets();
}
