using System.Collections.Concurrent;
using System.Net;
using System.Net.Sockets;

namespace Skein.TestKit;

/// <summary>
/// Finds ports for servers that cannot choose their own, or that restart at the same address. They lie below the range from which the
/// system assigns ports, and no other test gets them while this process lives.
/// </summary>
public static class LoopbackPorts
{
    // Holding the UDP port of the same number reserves the TCP port against other test processes.
    private static readonly ConcurrentBag<Socket> Reservations = [];

    /// <summary>Returns one free port.</summary>
    public static int Free() => Free(1)[0];

    /// <summary>Returns consecutive free ports.</summary>
    public static int[] Free(int count)
    {
        while (true)
        {
            int[] ports = [.. Enumerable.Range(Random.Shared.Next(10_000, 17_000), count)];
            if (ports.All(TryReserve)) return ports;
        }
    }

    private static bool TryReserve(int port)
    {
        var reservation = new Socket(AddressFamily.InterNetwork, SocketType.Dgram, ProtocolType.Udp);
        try
        {
            reservation.Bind(new IPEndPoint(IPAddress.Loopback, port));
            using var probe = new TcpListener(IPAddress.Loopback, port);
            probe.Start();
            Reservations.Add(reservation);
            return true;
        }
        catch (SocketException)
        {
            reservation.Dispose();
            return false;
        }
    }
}
