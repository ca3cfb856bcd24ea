using System.Net.Sockets;
using System.Runtime.Versioning;
using Skein.Core.Platform.Posix;

namespace Skein.Core.Platform.Linux;

[SupportedOSPlatform("linux")]
internal sealed unsafe partial class LinuxSockets : PosixSockets
{
    private const int SocketLevel = 1, TcpLevel = 6, TcpInfo = 11;
    private const int CloseOnExec = 0x80000;

    // The runtime makes all of its epoll sets at once and keeps them, before the first socket is awaited.
    private readonly Lazy<int[]> runtimeSets = new(FindEpollSets);

    protected override int SocketFlags => CloseOnExec;

    public override void LimitUnacknowledged(Socket socket, int milliseconds)
    {
        const int UserTimeout = 18;
        socket.SetRawSocketOption(TcpLevel, UserTimeout, BitConverter.GetBytes(milliseconds));
    }

    // A socket that has once been awaited, as in a handshake, stays in an epoll set of .NET's. Every packet then wakes two of its threads,
    // which find nobody waiting and spin on the cores that ranks need.
    public override void LeaveRuntimePolling(nint socket)
    {
        const int Remove = 2;
        foreach (int set in runtimeSets.Value) _ = epoll_ctl(set, Remove, (int)socket, 0);
    }

    public override bool ArrivesOnThisCore(nint socket)
    {
        const int IncomingCore = 49;
        int core, length = sizeof(int);
        return getsockopt((int)socket, SocketLevel, IncomingCore, &core, &length) == 0 && core + 1 == SystemMemory.Current.CurrentCore;
    }

    public override double? ReadRoundTripSeconds(Socket socket)
    {
        // The offset of tcpi_min_rtt, which is in microseconds.
        const int Shortest = 148, Length = 152;
        byte* information = stackalloc byte[Length];
        int length = Length;
        if (getsockopt((int)socket.Handle, TcpLevel, TcpInfo, information, &length) != 0 || length < Length) return null;
        return *(uint*)(information + Shortest) / 1e6;
    }

    public override (long Bytes, long BusyNanoseconds)? ReadSendStatistics(Socket socket)
    {
        // The offsets in the kernel's tcp_info, whose times are microseconds.
        const int Acknowledged = 120, Busy = 168, LimitedByReceiver = 176, Length = 184;
        Span<byte> information = stackalloc byte[Length];
        if (socket.GetRawSocketOption(TcpLevel, TcpInfo, information) < Length) return null;
        // The time in which the receiver was not ready says nothing about the network.
        long busy = MemoryMarshal.Read<long>(information[Busy..]) - MemoryMarshal.Read<long>(information[LimitedByReceiver..]);
        return (MemoryMarshal.Read<long>(information[Acknowledged..]), busy * 1000);
    }

    private static int[] FindEpollSets() => new DirectoryInfo(LinuxFiles.Descriptors) is { Exists: true } descriptors
        ? [.. descriptors.EnumerateFiles().Where(static file => file.LinkTarget == "anon_inode:[eventpoll]")
            .Select(static file => int.Parse(file.Name, CultureInfo.InvariantCulture))]
        : [];

    [LibraryImport("libc")]
    private static partial int epoll_ctl(int set, int operation, int descriptor, nint events);

    [LibraryImport("libc")]
    private static partial int getsockopt(int socket, int level, int option, void* value, int* length);
}
