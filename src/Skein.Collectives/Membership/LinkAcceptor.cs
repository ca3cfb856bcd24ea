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
    private readonly Dictionary<string, Action<int, PeerStream>> served = [];
    private readonly List<(string Group, int From, PeerStream Stream)> early = [];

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
            if (served.TryGetValue(group, out Action<int, PeerStream>? adopt)) adopt(from, stream);
            else early.Add((group, from, stream));
        }

        return Task.CompletedTask;
    }

    public void Serve(string group, Action<int, PeerStream> adopt)
    {
        lock (gate)
        {
            served[group] = adopt;
            foreach ((string _, int from, PeerStream stream) in early.Where(link => link.Group == group)) adopt(from, stream);
            early.RemoveAll(link => link.Group == group);
        }
    }

    public void Dispose()
    {
        lock (gate)
        {
            foreach ((_, _, PeerStream stream) in early) stream.Dispose();
            early.Clear();
        }
    }
}
