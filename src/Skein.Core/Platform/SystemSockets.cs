using System.Net.Sockets;
using Skein.Core.Platform.Linux;
using Skein.Core.Platform.Posix;
using Skein.Core.Platform.Windows;

namespace Skein.Core.Platform;

/// <summary>
/// The socket calls that .NET lacks or makes too slowly. Those that take a <see cref="Socket.Handle"/> need a socket that does not block,
/// and allocate nothing. Thread-safe.
/// </summary>
internal abstract class SystemSockets
{
    public static SystemSockets Current { get; } =
        OperatingSystem.IsWindows() ? new WindowsSockets() : HostSystem.IsLinux ? new LinuxSockets() : new PosixSockets();

    /// <summary>The most files and sockets that this process may hold open; <see cref="int.MaxValue"/> without a limit.</summary>
    public virtual int DescriptorLimit => int.MaxValue;

    /// <summary>Returns how many more files and sockets this process can open, counting no further than <paramref name="max"/>.</summary>
    public virtual int CountFreeDescriptors(int max) => max;

    /// <summary>Sends from two buffers in one call. Returns the number of bytes sent, which is 0 if the socket is full.</summary>
    /// <exception cref="IOException">The connection is broken.</exception>
    public abstract int TrySend(nint socket, ReadOnlySpan<byte> first, ReadOnlySpan<byte> second);

    /// <summary>Receives into two buffers in one call. Returns the number of bytes; 0 if none has come, and -1 at the end.</summary>
    /// <exception cref="IOException">The connection is broken.</exception>
    public abstract int TryReceive(nint socket, Span<byte> first, Span<byte> second);

    /// <summary>Blocks until one of the sockets is ready, for <paramref name="milliseconds"/> at most.</summary>
    public abstract void Wait(ReadOnlySpan<nint> writers, ReadOnlySpan<nint> readers, int milliseconds);

    /// <summary>Creates two local sockets that are connected to each other.</summary>
    public abstract (Socket, Socket) CreatePair();

    /// <summary>Turns on keep-alive probes. All times are in seconds.</summary>
    public virtual void KeepAlive(Socket socket, int idle, int interval, int probes)
    {
        socket.SetSocketOption(SocketOptionLevel.Socket, SocketOptionName.KeepAlive, true);
        socket.SetSocketOption(SocketOptionLevel.Tcp, SocketOptionName.TcpKeepAliveTime, idle);
        socket.SetSocketOption(SocketOptionLevel.Tcp, SocketOptionName.TcpKeepAliveInterval, interval);
        socket.SetSocketOption(SocketOptionLevel.Tcp, SocketOptionName.TcpKeepAliveRetryCount, probes);
    }

    /// <summary>Closes a connection whose data stays unacknowledged for this long, where the system can.</summary>
    public virtual void LimitUnacknowledged(Socket socket, int milliseconds)
    {
    }

    /// <summary>Stops the runtime from watching a socket that is never awaited again. That only saves time.</summary>
    public virtual void LeaveRuntimePolling(nint socket)
    {
    }

    /// <summary>Returns whether a socket's last bytes arrived on this thread's core, as those of a local sender on it do.</summary>
    public virtual bool ArrivesOnThisCore(nint socket) => false;

    /// <summary>Returns the shortest round trip that the system has seen on a connection; null if it is unknown.</summary>
    public virtual double? ReadRoundTripSeconds(Socket socket) => null;

    /// <summary>Returns the bytes that a connection has delivered and the time that this took; null if they are unknown.</summary>
    public virtual (long Bytes, long BusyNanoseconds)? ReadSendStatistics(Socket socket) => null;
}
