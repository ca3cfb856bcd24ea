using System.Net;
using System.Net.Sockets;
using Skein.Collectives;
using Skein.Hosting.Launching;

namespace Skein.Cli.Tests.Faults;

/// <summary>Finds the fewest free loopback ports that the launcher accepts as a job's <c>--ports</c>.</summary>
internal static class SmallestPortRange
{
    // Below the ports that the system and the other tests choose from.
    private const int First = 12_000, Last = 19_000;

    public static PortRange Find(LaunchOptions launch)
    {
        int count = Enumerable.Range(1, 100).First(IsEnough);
        int start = Random.Shared.Next(First, Last);
        int first = Enumerable.Range(start, 500).First(port => Enumerable.Range(port, count).All(IsFree));
        return new(first, first + count - 1);

        bool IsEnough(int ports) =>
            Record.Exception(() => NodePorts.Resolve(launch with { Ports = new(First, First + ports - 1) })) is null;
    }

    private static bool IsFree(int port)
    {
        using var listener = new TcpListener(IPAddress.Loopback, port);
        return Record.Exception(listener.Start) is null;
    }
}
