namespace Skein.Collectives.Connections;

/// <summary>Lets a measurement count what each rank uses. The handlers run in the execution context of that rank.</summary>
internal static class ConnectionEvents
{
    /// <summary>Gets the socket of every authenticated connection, at both ends.</summary>
    public static Action<Socket>? Opened { get; set; }

    /// <summary>Gets the key of every request to a job's store.</summary>
    public static Action<string>? Requested { get; set; }
}
