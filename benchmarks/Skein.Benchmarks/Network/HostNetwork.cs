using System.Diagnostics;
using System.Globalization;
using System.Text.Json;

namespace Skein.Benchmarks.Network;

/// <summary>A line from each host into the network.</summary>
/// <param name="Rate">In bits per second, as <c>tc</c> writes it.</param>
/// <param name="BytesPerSecond">The same as a number.</param>
/// <param name="Delay">How long a packet is under way from host to host.</param>
internal sealed record Line(string Rate, double BytesPerSecond, TimeSpan Delay)
{
    public override string ToString() => string.Create(CultureInfo.InvariantCulture, $"{Rate}/s, {Delay.TotalMilliseconds} ms one way");
}

/// <summary>
/// Hosts on one machine, each with namespaces of its own for the network, processes and its name. They last as long as a process that waits
/// for this one, and what runs in them ends with it: nothing is left however this one ends.
/// </summary>
internal sealed class HostNetwork : IDisposable
{
    // Twice what the kernel hands over as one, with its headers. Less would be cut into packets, which costs the cores time that real hosts
    // do not lose, and would not make up for a timer that is late. The wire spreads a burst out again.
    private const string BurstBytes = "140000";

    private readonly Wire wire;
    private readonly Process[] keepers;
    private readonly string[] firstProcesses;

    public HostNetwork(int hosts)
    {
        wire = new Wire(hosts);
        keepers = [.. Enumerable.Range(0, hosts).Select(static _ => Process.Start(
            new ProcessStartInfo("unshare", ["--net", "--uts", "--pid", "--fork", "--mount-proc", "sh", "-c", "echo; exec cat"])
            {
                RedirectStandardInput = true,
                RedirectStandardOutput = true,
            })!)];
        firstProcesses = new string[hosts];
        for (int host = 0; host < hosts; host++)
        {
            // It writes once it has its namespace.
            if (keepers[host].StandardOutput.ReadLine() is null)
            {
                throw new InvalidOperationException("this user may make no network namespaces: run this as root");
            }

            int keeper = keepers[host].Id;
            firstProcesses[host] = File.ReadAllText($"/proc/{keeper}/task/{keeper}/children").Trim();
            Run("ip", ["link", "set", wire.Devices[host], "netns", firstProcesses[host], "name", "line"]);
            Configure(
                host,
                $"hostname host{host}; ip link set lo up; ip address add {AddressOf(host)}/24 dev line; "
                + "ip link set line up; "
                // What most distributions come with.
                + "ip route replace 10.86.0.0/24 dev line congctl cubic");
        }
    }

    public int Hosts => keepers.Length;

    public static string AddressOf(int host) => $"10.86.0.{host + 1}";

    /// <summary>Changes all hosts' lines.</summary>
    public void Use(Line line)
    {
        wire.Line = line;
        for (int host = 0; host < Hosts; host++)
        {
            Configure(host, $"tc qdisc replace dev line root tbf rate {line.Rate} burst {BurstBytes} latency 100ms");
        }
    }

    /// <summary>The arguments of <c>nsenter</c> that run a program on a host.</summary>
    public string[] On(int host, params string[] command) =>
        ["--target", firstProcesses[host], "--net", "--uts", "--pid", "--mount", .. command];

    /// <summary>The same for a program that itself starts others on other hosts, and so has to see their processes.</summary>
    public string[] OnNetworkOf(int host, params string[] command) => ["--target", firstProcesses[host], "--net", "--uts", .. command];

    /// <summary>Runs a hidden command of this program as one rank on each host.</summary>
    /// <returns>What rank 0 has written, as JSON, to the file that the command's first argument names.</returns>
    public async Task<TResult> RunAsync<TWork, TResult>(string command, TWork work, CancellationToken cancellationToken)
    {
        string path = Path.GetTempFileName(), secret = Convert.ToHexString(Guid.NewGuid().ToByteArray().AsSpan());
        try
        {
            await Task.WhenAll(Enumerable.Range(0, Hosts).Select(rank => ChildProcess.OutputAsync(
                "nsenter",
                On(
                    rank, "env", $"RANK={rank}", $"WORLD_SIZE={Hosts}", "LOCAL_RANK=0", "LOCAL_WORLD_SIZE=1",
                    $"MASTER_ADDR={AddressOf(0)}", "MASTER_PORT=29500", $"SKEIN_JOB_SECRET={secret}{secret}", "SKEIN_TIMEOUT_SECONDS=60",
                    "OMP_NUM_THREADS=1", Environment.ProcessPath!, typeof(HostNetwork).Assembly.Location, command, path,
                    JsonSerializer.Serialize(work)),
                cancellationToken)));
            return JsonSerializer.Deserialize<TResult>(await File.ReadAllTextAsync(path, cancellationToken))!;
        }
        finally
        {
            File.Delete(path);
        }
    }

    public void Dispose()
    {
        foreach (Process keeper in keepers)
        {
            keeper.StandardInput.Close();
            keeper.WaitForExit();
            keeper.Dispose();
        }
    }

    private void Configure(int host, string script) => Run("nsenter", On(host, "sh", "-ec", script));

    private static void Run(string program, string[] arguments)
    {
        using var process = Process.Start(program, arguments);
        process.WaitForExit();
        if (process.ExitCode != 0)
        {
            throw new InvalidOperationException($"{program} {string.Join(' ', arguments)} failed with exit code {process.ExitCode}");
        }
    }
}
