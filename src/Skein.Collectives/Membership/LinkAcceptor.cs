using Skein.Collectives.Connections;

namespace Skein.Collectives.Membership;

/// <summary>
/// Routes each incoming connection from another rank to the process group that it is for. A connection may arrive before this rank has
/// created that group, and is then queued. Thread-safe.
/// </summary>
internal sealed class LinkAcceptor : IDisposable
{
    private readonly object gate = new();
    private readonly Dictionary<string, Action<int, PeerStream>> handlers = [];
    private readonly List<(string Group, int From, PeerStream Stream)> pending = [];

    /// <summary>Returns the handshake payload of a connection: the sender's rank in the group, and the group's name.</summary>
    public static byte[] Hello(string group, int from) => [.. BitConverter.GetBytes(from), .. Encoding.UTF8.GetBytes(group)];

    /// <summary>Passes a new connection to its group's handler, or queues it.</summary>
    public Task AcceptAsync(PeerStream stream, ReadOnlyMemory<byte> hello)
    {
        if (hello.Length < 4)
        {
            stream.Dispose();
            return Task.CompletedTask;
        }

        int from = BitConverter.ToInt32(hello.Span);
        string group = Encoding.UTF8.GetString(hello.Span[4..]);
        lock (gate)
        {
            if (handlers.TryGetValue(group, out Action<int, PeerStream>? handler)) handler(from, stream);
            else pending.Add((group, from, stream));
        }

        return Task.CompletedTask;
    }

    /// <summary>Registers a group's handler, and passes it the connections that are already queued.</summary>
    public void Serve(string group, Action<int, PeerStream> handler)
    {
        lock (gate)
        {
            handlers[group] = handler;
            foreach ((string _, int from, PeerStream stream) in pending.Where(link => link.Group == group)) handler(from, stream);
            pending.RemoveAll(link => link.Group == group);
        }
    }

    public void Dispose()
    {
        lock (gate)
        {
            foreach ((_, _, PeerStream stream) in pending) stream.Dispose();
            pending.Clear();
        }
    }
}
