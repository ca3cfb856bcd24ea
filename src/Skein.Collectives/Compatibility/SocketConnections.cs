using System.ComponentModel;
using System.Net.Sockets;

namespace Skein.Collectives.Rendezvous;

/// <content>Members of release a12f0976, which passed connections as sockets.</content>
public static partial class AuthenticatedConnection
{
    /// <summary>Like <c>ConnectStreamAsync</c>, but returns a socket. With encryption, two threads relay its bytes.</summary>
    [Obsolete("Use ConnectStreamAsync."), EditorBrowsable(EditorBrowsableState.Never)]
    public static async Task<Socket> ConnectAsync(
        string host, int port, JobSecret secret, byte purpose, ReadOnlyMemory<byte> hello, TimeSpan timeout,
        CancellationToken cancellationToken = default) =>
        (await ConnectStreamAsync(host, port, secret, purpose, hello, timeout, cancellationToken).ConfigureAwait(false)).ToSocket();
}

/// <content>Members of release a12f0976, which passed connections as sockets.</content>
public sealed partial class AuthenticatedListener
{
    /// <summary>Like <see cref="Serve"/>, but passes sockets. With encryption, two threads relay the bytes of each.</summary>
    [Obsolete("Use Serve."), EditorBrowsable(EditorBrowsableState.Never)]
    public void Register(byte purpose, Func<Socket, ReadOnlyMemory<byte>, Task> handler) =>
        Serve(purpose, (stream, hello) => handler(stream.ToSocket(), hello));
}

/// <content>Members of release a12f0976, which passed connections as sockets.</content>
public sealed partial class RankMembership
{
    /// <summary>Like <see cref="Serve"/>, but passes sockets. With encryption, two threads relay the bytes of each.</summary>
    [Obsolete("Use Serve."), EditorBrowsable(EditorBrowsableState.Never)]
    public void Accept(byte purpose, Func<int, long, Socket, Task> handler) =>
        Serve(purpose, (rank, number, stream) => handler(rank, number, stream.ToSocket()));

    /// <summary>Like <see cref="ConnectStreamAsync"/>, but returns a socket. With encryption, two threads relay its bytes.</summary>
    [Obsolete("Use ConnectStreamAsync."), EditorBrowsable(EditorBrowsableState.Never)]
    public async Task<(Socket Socket, long Number)?> ConnectAsync(
        int rank, byte purpose, TimeSpan timeout, CancellationToken cancellationToken = default) =>
        await ConnectStreamAsync(rank, purpose, timeout, cancellationToken).ConfigureAwait(false) is var (stream, number)
            ? (stream.ToSocket(), number)
            : null;
}

/// <content>Support for the obsolete members that pass connections as sockets.</content>
public partial class PeerStream
{
    /// <summary>
    /// Returns a socket that carries this stream's plaintext, to be used and disposed instead of the stream. With encryption, two threads
    /// relay its bytes.
    /// </summary>
    [Obsolete("Read and write the stream itself."), EditorBrowsable(EditorBrowsableState.Never)]
    public Socket ToSocket() => IsEncrypted ? PlaintextRelay.Start(this) : Socket;

    private sealed class PlaintextRelay(PeerStream stream) : PairedChannel(stream.Socket)
    {
        public static Socket Start(PeerStream stream) => new PlaintextRelay(stream).Start("skein relay out", "skein relay in");

        protected override void Send()
        {
            byte[] bytes = new byte[RecordCipher.MaximumContent];
            while (true)
            {
                Inner.Poll(Timeout.InfiniteTimeSpan, SelectMode.SelectRead);
                IsSending = true;
                int length = Inner.Receive(bytes);
                if (length == 0) return;
                stream.Write(bytes.AsSpan(0, length));
                IsSending = false;
            }
        }

        protected override void Receive()
        {
            byte[] bytes = new byte[RecordCipher.MaximumContent];
            while (stream.Read(bytes) is > 0 and int length) SendAll(Inner, bytes.AsSpan(0, length));
        }

        protected override void Release() => stream.Dispose();
    }
}
