using System.Text;
using Skein.Collectives.Rendezvous;

namespace Skein.Collectives;

/// <summary>
/// Hands connections that other ranks open to the group they are for. A connection may come before this rank has made
/// that group; it is kept until then. Thread-safe.
/// </summary>
internal sealed class LinkAcceptor : IDisposable
{
    private readonly object gate = new();
    private readonly Dictionary<string, Action<int, PeerStream>> handlers = [];
    private readonly List<(string Group, int From, PeerStream Stream)> pending = [];

    public static byte[] Hello(string group, int from) => [.. BitConverter.GetBytes(from), .. Encoding.UTF8.GetBytes(group)];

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
