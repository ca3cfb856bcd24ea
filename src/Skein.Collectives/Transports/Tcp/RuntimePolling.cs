using System.Globalization;
using System.Runtime.InteropServices;

namespace Skein.Collectives.Transports.Tcp;

/// <summary>
/// The runtime's watch over sockets. On Linux a socket that has once been awaited, as in a handshake, stays in an epoll set of .NET's, and
/// every packet then wakes two of its threads, which find nobody waiting and spin on the cores that ranks need. .NET has no call to end it.
/// </summary>
internal static partial class RuntimePolling
{
    private const int Remove = 2;

    // The runtime makes all of its sets at once and keeps them, before the first socket is awaited.
    private static readonly Lazy<int[]> Sets = new(Find);

    /// <summary>Ends it for a socket that is never awaited again; where that fails, the socket is only slower.</summary>
    public static void Leave(int socket)
    {
        foreach (int set in Sets.Value) _ = epoll_ctl(set, Remove, socket, 0);
    }

    private static int[] Find()
    {
        var descriptors = new DirectoryInfo("/proc/self/fd");
        if (!OperatingSystem.IsLinux() || !descriptors.Exists) return [];
        return
        [
            .. descriptors.EnumerateFiles().Where(static file => file.LinkTarget == "anon_inode:[eventpoll]")
                .Select(static file => int.Parse(file.Name, CultureInfo.InvariantCulture)),
        ];
    }

    [LibraryImport("libc")]
    private static partial int epoll_ctl(int set, int operation, int descriptor, nint events);
}
