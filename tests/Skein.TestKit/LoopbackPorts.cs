using System.Net;
using System.Net.Sockets;

namespace Skein.TestKit;

/// <summary>Finds ports for servers that cannot choose their own.</summary>
public static class LoopbackPorts
{
    /// <summary>Returns distinct ports that are free now, below the range that outgoing connections take theirs from.</summary>
    public static int[] Free(int count)
    {
        var ports = new HashSet<int>();
        while (ports.Count < count)
        {
            int port = Random.Shared.Next(10_000, 20_000);
            try
            {
                using var probe = new TcpListener(IPAddress.Loopback, port);
                probe.Start();
                ports.Add(port);
            }
            catch (SocketException)
            {
                // In use.
            }
        }

        return [.. ports];
    }
}
