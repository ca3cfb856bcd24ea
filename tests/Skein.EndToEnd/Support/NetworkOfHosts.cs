using System.ComponentModel;
using System.Diagnostics;

namespace Skein.EndToEnd;

/// <summary>Hosts, each a network namespace of this machine, on one switch, from which each can be cut off.</summary>
internal sealed class NetworkOfHosts : IDisposable
{
    private readonly string prefix = $"skein-{Guid.NewGuid().ToString("N")[..8]}";
    private readonly int hosts;

    private NetworkOfHosts(int hosts) => this.hosts = hosts;

    private string Switch => $"{prefix}-switch";

    /// <summary>Makes the hosts and their cables; null where this user or kernel cannot.</summary>
    public static NetworkOfHosts? Create(int hosts)
    {
        var network = new NetworkOfHosts(hosts);
        if (network.Connect()) return network;
        network.Dispose();
        return null;
    }

    public string NameOf(int host) => $"{prefix}-{host}";

    public static string AddressOf(int host) => $"10.84.0.{host + 1}";

    /// <summary>Lets nothing pass between a host and the others: they are not even told.</summary>
    public void CutOff(int host) => Assert.True(Run(
        "ip", "netns", "exec", NameOf(host), "nft",
        "add table ip cut; "
        + "add chain ip cut arriving { type filter hook input priority 0; }; add rule ip cut arriving iifname cable drop; "
        + "add chain ip cut leaving { type filter hook output priority 0; }; add rule ip cut leaving oifname cable drop"));

    /// <summary>Gives a host a line of 1 Mbit/s in both directions, which loses every twentieth packet; false where the kernel
    /// cannot.</summary>
    public bool Slow(int host)
    {
        string[] slow = ["root", "tbf", "rate", "1mbit", "burst", "32kbit", "latency", "400ms"];
        return Run("tc", ["-n", NameOf(host), "qdisc", "add", "dev", "cable", .. slow])
            && Run("tc", ["-n", Switch, "qdisc", "add", "dev", $"port{host}", .. slow])
            && Run(
                "ip", "netns", "exec", NameOf(host), "nft",
                "add table ip loss; add chain ip loss arriving { type filter hook input priority 0; }; "
                + "add rule ip loss arriving iifname cable numgen random mod 100 < 5 drop; "
                + "add chain ip loss leaving { type filter hook output priority 0; }; "
                + "add rule ip loss leaving oifname cable numgen random mod 100 < 5 drop");
    }

    public void Heal(int host) => Assert.True(Run("ip", "netns", "exec", NameOf(host), "nft", "delete table ip cut"));

    /// <summary>Lets no more leave a host than a rate, so that what it sends is under way for longer than what it gets.</summary>
    /// <returns>Whether this kernel can.</returns>
    public bool Slow(int host, string rate) => Run(
        "ip", "netns", "exec", NameOf(host), "tc", "qdisc", "add", "dev", "cable", "root", "tbf", "rate", rate,
        "burst", "4kb", "latency", "2s");

    public void Dispose()
    {
        for (int host = 0; host < hosts; host++) Run("ip", "netns", "delete", NameOf(host));
        Run("ip", "netns", "delete", Switch);
    }

    private bool Connect() =>
        Run("ip", "netns", "add", Switch)
        && Run("ip", "-n", Switch, "link", "add", "switch", "type", "bridge")
        && Run("ip", "-n", Switch, "link", "set", "switch", "up")
        && Enumerable.Range(0, hosts).All(Connect);

    private bool Connect(int host)
    {
        string name = NameOf(host);
        return Run("ip", "netns", "add", name)
            && Run("ip", "-n", name, "link", "add", "cable", "type", "veth", "peer", "name", $"port{host}", "netns", Switch)
            && Run("ip", "-n", Switch, "link", "set", $"port{host}", "master", "switch", "up")
            && Run("ip", "-n", name, "address", "add", $"{AddressOf(host)}/24", "dev", "cable")
            && Run("ip", "-n", name, "link", "set", "cable", "up")
            && Run("ip", "-n", name, "link", "set", "lo", "up")
            // Where it is missing, no host could be cut off.
            && Run("ip", "netns", "exec", name, "nft", "list", "ruleset");
    }

    private static bool Run(string program, params string[] arguments)
    {
        try
        {
            var start = new ProcessStartInfo(program, arguments) { RedirectStandardError = true, RedirectStandardOutput = true };
            using var process = Process.Start(start)!;
            process.WaitForExit();
            return process.ExitCode == 0;
        }
        catch (Win32Exception)
        {
            return false;
        }
    }
}
