namespace Skein.Collectives.Connections;

/// <summary>Keeps connections from taking a process's last <see cref="FileDescriptors"/>.</summary>
internal static class DescriptorGuard
{
    /// <summary>Whether no further connection fits. Unfinished handshakes do not count, or strangers could fail a job.</summary>
    public static bool IsExhausted => FileDescriptors.AreScarce(expendable: PendingHandshakes.CountInProcess);

    public static void ThrowIfExhausted()
    {
        if (IsExhausted) throw CreateError(FileDescriptors.Shortage);
    }

    public static RendezvousException DescribeShortageAt(string address) =>
        CreateError($"the process at {address} is running out of file descriptors: {FileDescriptors.Remedy}");

    /// <summary>Returns whether an error is one of this class. The peer is then alive, and trying again will not help.</summary>
    public static bool IsShortage(Exception error) =>
        error.InnerException is SocketException { SocketErrorCode: SocketError.TooManyOpenSockets };

    private static RendezvousException CreateError(string message) =>
        new(message, new SocketException((int)SocketError.TooManyOpenSockets));
}
