using System.Net;
using System.Net.Sockets;

namespace Skein.Core.Platform.Windows;

internal sealed unsafe partial class WindowsSockets : SystemSockets
{
    private const short Readable = 0x100, Writable = 0x10;

    // Winsock copies all that it is given into the kernel, however full the socket is.
    private const int LargestSend = 1 << 20;

    public override int TrySend(nint socket, ReadOnlySpan<byte> first, ReadOnlySpan<byte> second)
    {
        fixed (byte* one = first, two = second)
        {
            Part* parts = stackalloc Part[] { new(first.Length, (nint)one), new(Math.Min(second.Length, LargestSend), (nint)two) };
            int sent;
            return WSASend(socket, parts, 2, &sent, 0, 0, 0) == 0 ? sent : NothingYet();
        }
    }

    public override int TryReceive(nint socket, Span<byte> first, Span<byte> second)
    {
        fixed (byte* one = first, two = second)
        {
            Part* parts = stackalloc Part[] { new(first.Length, (nint)one), new(second.Length, (nint)two) };
            int received, flags = 0;
            return WSARecv(socket, parts, 2, &received, &flags, 0, 0) != 0 ? NothingYet() : received > 0 ? received : -1;
        }
    }

    public override void Wait(ReadOnlySpan<nint> writers, ReadOnlySpan<nint> readers, int milliseconds)
    {
        PollEntry* entries = stackalloc PollEntry[writers.Length + readers.Length];
        int count = 0;
        foreach (nint socket in writers) entries[count++] = new PollEntry(socket, Writable);
        foreach (nint socket in readers) entries[count++] = new PollEntry(socket, Readable);
        if (count == 0) Thread.Sleep(milliseconds);
        else _ = WSAPoll(entries, count, milliseconds);
    }

    public override (Socket, Socket) CreatePair()
    {
        using var listener = new TcpListener(IPAddress.Loopback, 0);
        listener.Start();
        var client = new Socket(AddressFamily.InterNetwork, SocketType.Stream, ProtocolType.Tcp) { NoDelay = true };
        client.Connect(listener.LocalEndpoint);
        while (true)
        {
            Socket accepted = listener.AcceptSocket();
            if (accepted.RemoteEndPoint!.Equals(client.LocalEndPoint))
            {
                accepted.NoDelay = true;
                return (accepted, client);
            }

            // Another program connected first.
            accepted.Dispose();
        }
    }

    public override void KeepAlive(Socket socket, int idle, int interval, int probes)
    {
        try
        {
            base.KeepAlive(socket, idle, interval, probes);
        }
        catch (SocketException error) when (error.SocketErrorCode == SocketError.ProtocolOption)
        {
            // Wine, and Windows before 10 1709, have only the system's own times.
        }
    }

    private static int NothingYet()
    {
        int error = Marshal.GetLastPInvokeError();
        return (SocketError)error is SocketError.WouldBlock or SocketError.Interrupted
            ? 0
            : throw new IOException(Marshal.GetPInvokeErrorMessage(error));
    }

    [LibraryImport("ws2_32", SetLastError = true)]
    private static partial int WSASend(nint socket, Part* parts, int count, int* sent, int flags, nint overlapped, nint completion);

    [LibraryImport("ws2_32", SetLastError = true)]
    private static partial int WSARecv(nint socket, Part* parts, int count, int* received, int* flags, nint overlapped, nint completion);

    [LibraryImport("ws2_32")]
    private static partial int WSAPoll(PollEntry* entries, int count, int milliseconds);

    /// <summary><c>WSABUF</c>.</summary>
    private readonly record struct Part(int Length, nint Bytes);

    /// <summary><c>WSAPOLLFD</c>.</summary>
    private readonly record struct PollEntry(nint Socket, short Events, short Returned = 0);
}
