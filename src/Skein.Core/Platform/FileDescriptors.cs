namespace Skein.Core.Platform;

/// <summary>
/// Recognizes a lack of file descriptors. The runtime needs some for each new thread and assembly. Without them it aborts with "Out of
/// memory.", or reports a missing file.
/// </summary>
internal static class FileDescriptors
{
    public const string Remedy =
        "raise the hard limit on every host, as with 'ulimit -n 65536', Docker's --ulimit nofile=65536 or systemd's LimitNOFILE";

    private const int Reserve = 24;

    // The runtime keeps two for each assembly that it has loaded, and even a small job needs more than 128.
    private const int FewestToStart = 160;

    /// <summary>Whether the runtime could run out of them by itself. If that happens as it starts a thread, no handler runs.</summary>
    public static bool AreTooFewToStart => SystemSockets.Current.DescriptorLimit < FewestToStart;

    /// <summary>The message for a shortage in this process.</summary>
    public static string Shortage =>
        $"process {Environment.ProcessId} on {Environment.MachineName} is running out of file descriptors, of which it may open "
        + $"{SystemSockets.Current.DescriptorLimit}: {Remedy}";

    /// <summary>Returns whether a shortage in this process is the likely cause of an error.</summary>
    public static bool AreCauseOf(Exception error)
    {
        Exception cause = error.GetBaseException();
        // A connection's error already says which of its two processes is short.
        if (error.Message.Contains(Remedy, StringComparison.Ordinal)) return false;
        bool isNamed = cause.Message.Contains("Too many open files", StringComparison.Ordinal);
        if (isNamed && cause is IOException or ExternalException) return true;
        return cause is IOException or OutOfMemoryException && AreScarce();
    }

    /// <summary>Returns whether only the runtime's reserve is left, even after closing <paramref name="expendable"/> descriptors.</summary>
    public static bool AreScarce(int expendable = 0)
    {
        int needed = Reserve - expendable;
        return SystemSockets.Current.CountFreeDescriptors(needed) < needed;
    }
}
