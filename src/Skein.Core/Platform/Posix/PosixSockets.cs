using System.Net.Sockets;

namespace Skein.Core.Platform.Posix;

internal unsafe partial class PosixSockets : SystemSockets
{
    private const short Readable = 1, Writable = 4;
    private const int Interrupted = 4;

    private static readonly int WouldBlock = OperatingSystem.IsLinux() || OperatingSystem.IsAndroid() ? 11 : 35;
    private static readonly int OpenFiles = OperatingSystem.IsLinux() || OperatingSystem.IsAndroid() ? 7 : 8;

    public override int DescriptorLimit
    {
        get
        {
            // The soft limit, which .NET raises to the hard one at its start, and the hard limit.
            nuint* limits = stackalloc nuint[2];
            return getrlimit(OpenFiles, limits) == 0 ? (int)Math.Min(limits[0], int.MaxValue) : int.MaxValue;
        }
    }

    /// <summary>The flags to add to the type of a new socket.</summary>
    protected virtual int SocketFlags => 0;

    // Listing the open descriptors would need another. The system hands out the lowest number, so the free ones are mostly at the top.
    public override int CountFreeDescriptors(int max)
    {
        const int GetFlags = 1;
        int free = 0;
        for (int descriptor = DescriptorLimit - 1; descriptor >= 0 && free < max; descriptor--)
        {
            if (fcntl(descriptor, GetFlags) < 0) free++;
        }

        return free;
    }

    public override int TrySend(nint socket, ReadOnlySpan<byte> first, ReadOnlySpan<byte> second)
    {
        fixed (byte* one = first, two = second)
        {
            var parts = new Parts(one, first.Length, two, second.Length);
            nint sent = first.IsEmpty ? send((int)socket, two, second.Length, 0) : writev((int)socket, &parts, second.IsEmpty ? 1 : 2);
            return sent >= 0 ? (int)sent : NothingYet();
        }
    }

    public override int TryReceive(nint socket, Span<byte> first, Span<byte> second)
    {
        fixed (byte* one = first, two = second)
        {
            var parts = new Parts(one, first.Length, two, second.Length);
            nint received = first.IsEmpty ? recv((int)socket, two, second.Length, 0) : readv((int)socket, &parts, second.IsEmpty ? 1 : 2);
            return received > 0 ? (int)received : received == 0 ? -1 : NothingYet();
        }
    }

    public override void Wait(ReadOnlySpan<nint> writers, ReadOnlySpan<nint> readers, int milliseconds)
    {
        PollEntry* entries = stackalloc PollEntry[writers.Length + readers.Length];
        int count = 0;
        foreach (nint socket in writers) entries[count++] = new PollEntry((int)socket, Writable);
        foreach (nint socket in readers) entries[count++] = new PollEntry((int)socket, Readable);
        _ = poll(entries, (nuint)count, milliseconds);
    }

    public override (Socket, Socket) CreatePair()
    {
        const int Unix = 1, Stream = 1;
        int* ends = stackalloc int[2];
        return socketpair(Unix, Stream | SocketFlags, 0, ends) == 0
            ? (new Socket(new SafeSocketHandle(ends[0], ownsHandle: true)), new Socket(new SafeSocketHandle(ends[1], ownsHandle: true)))
            : throw new SocketException(Marshal.GetLastPInvokeError());
    }

    private static int NothingYet()
    {
        int error = Marshal.GetLastPInvokeError();
        return error == WouldBlock || error == Interrupted ? 0 : throw new IOException(Marshal.GetPInvokeErrorMessage(error));
    }

    [LibraryImport("libc", SetLastError = true)]
    private static partial nint writev(int socket, Parts* parts, int count);

    [LibraryImport("libc", SetLastError = true)]
    private static partial nint readv(int socket, Parts* parts, int count);

    [LibraryImport("libc", SetLastError = true)]
    private static partial nint send(int socket, byte* bytes, nint length, int flags);

    [LibraryImport("libc", SetLastError = true)]
    private static partial nint recv(int socket, byte* bytes, nint length, int flags);

    [LibraryImport("libc")]
    private static partial int getrlimit(int resource, nuint* limits);

    [LibraryImport("libc")]
    private static partial int fcntl(int descriptor, int command);

    [LibraryImport("libc")]
    private static partial int poll(PollEntry* entries, nuint count, int milliseconds);

    [LibraryImport("libc", SetLastError = true)]
    private static partial int socketpair(int domain, int type, int protocol, int* ends);

    /// <summary>Two of the C library's <c>iovec</c>.</summary>
    private readonly struct Parts(byte* first, nint firstLength, byte* second, nint secondLength)
    {
        public readonly byte* First = first;
        public readonly nint FirstLength = firstLength;
        public readonly byte* Second = second;
        public readonly nint SecondLength = secondLength;
    }

    /// <summary>The C library's <c>pollfd</c>.</summary>
    private readonly record struct PollEntry(int Descriptor, short Events, short Returned = 0);
}
