namespace Skein.Collectives.Connections;

/// <summary>
/// An authenticated connection between two processes of a job. If the job encrypts, the thread that writes encrypts and the thread that
/// reads decrypts. One caller at a time may read and one may write; disposing the stream ends the waits of both.
/// </summary>
internal class PeerStream : Stream
{
    private NetworkStream network;

    /// <param name="socket">Connected, and owned from now on.</param>
    internal PeerStream(Socket socket)
    {
        network = new NetworkStream(socket, ownsSocket: true);
        ConnectionEvents.Opened?.Invoke(socket);
    }

    /// <summary>The underlying socket, for its options and addresses. It carries ciphertext if <see cref="IsEncrypted"/>.</summary>
    public Socket Socket => network.Socket;

    /// <summary>Whether the bytes on the network are encrypted.</summary>
    public virtual bool IsEncrypted => false;

    /// <inheritdoc/>
    public override bool CanRead => true;

    /// <inheritdoc/>
    public override bool CanWrite => true;

    /// <inheritdoc/>
    public override bool CanSeek => false;

    /// <inheritdoc/>
    public override long Length => throw new NotSupportedException();

    /// <inheritdoc/>
    public override long Position
    {
        get => throw new NotSupportedException();
        set => throw new NotSupportedException();
    }

    /// <summary>Reads what has arrived into a non-empty buffer. Does not wait if <see cref="Socket"/> is non-blocking.</summary>
    /// <returns>The number of bytes read: 0 if none are available yet, and -1 at the end of the stream.</returns>
    /// <exception cref="IOException">The connection is lost, or its bytes were altered in transit.</exception>
    public virtual int TryRead(Span<byte> buffer)
    {
        int count = Socket.Receive(buffer, SocketFlags.None, out SocketError error);
        return error != SocketError.Success ? ZeroOrThrow(error) : count > 0 ? count : -1;
    }

    /// <summary>Writes as much as the socket accepts. Does not wait if <see cref="Socket"/> is non-blocking.</summary>
    /// <returns>
    /// The number of bytes written, which may be 0. The next write must start with all the remaining bytes, unchanged, because some of
    /// them may be encrypted already.
    /// </returns>
    /// <exception cref="IOException">The connection is lost.</exception>
    public virtual int TryWrite(ReadOnlySpan<byte> bytes)
    {
        int count = Socket.Send(bytes, SocketFlags.None, out SocketError error);
        return error == SocketError.Success ? count : ZeroOrThrow(error);
    }

    /// <summary>Waits until a read or write may make progress, for at most <paramref name="microseconds"/> (-1 for no limit).</summary>
    /// <returns>False if the time ran out.</returns>
    /// <exception cref="IOException">The connection is lost.</exception>
    public virtual bool Poll(int microseconds, SelectMode mode)
    {
        try
        {
            return Socket.Poll(microseconds, mode);
        }
        catch (SocketException error)
        {
            // Windows aborts the wait when another thread closes the socket.
            throw new IOException($"the connection was lost: {error.Message}", error);
        }
    }

    /// <inheritdoc/>
    public override int Read(Span<byte> buffer)
    {
        if (buffer.IsEmpty) return 0;
        int count;
        while ((count = TryRead(buffer)) == 0) Poll(-1, SelectMode.SelectRead);
        return Math.Max(count, 0);
    }

    /// <inheritdoc/>
    public override void Write(ReadOnlySpan<byte> buffer)
    {
        while (!buffer.IsEmpty)
        {
            int count = TryWrite(buffer);
            if (count == 0) Poll(-1, SelectMode.SelectWrite);
            buffer = buffer[count..];
        }
    }

    /// <inheritdoc/>
    public override ValueTask<int> ReadAsync(Memory<byte> buffer, CancellationToken cancellationToken = default) =>
        network.ReadAsync(buffer, cancellationToken);

    /// <inheritdoc/>
    public override ValueTask WriteAsync(ReadOnlyMemory<byte> buffer, CancellationToken cancellationToken = default) =>
        network.WriteAsync(buffer, cancellationToken);

    /// <inheritdoc/>
    public override int Read(byte[] buffer, int offset, int count) => Read(buffer.AsSpan(offset, count));

    /// <inheritdoc/>
    public override void Write(byte[] buffer, int offset, int count) => Write(buffer.AsSpan(offset, count));

    /// <inheritdoc/>
    public override Task<int> ReadAsync(byte[] buffer, int offset, int count, CancellationToken cancellationToken) =>
        ReadAsync(buffer.AsMemory(offset, count), cancellationToken).AsTask();

    /// <inheritdoc/>
    public override Task WriteAsync(byte[] buffer, int offset, int count, CancellationToken cancellationToken) =>
        WriteAsync(buffer.AsMemory(offset, count), cancellationToken).AsTask();

    /// <summary>Does nothing: bytes that count as written are with the operating system.</summary>
    public override void Flush()
    {
    }

    /// <inheritdoc cref="Flush"/>
    public override Task FlushAsync(CancellationToken cancellationToken) => Task.CompletedTask;

    /// <inheritdoc/>
    public override long Seek(long offset, SeekOrigin origin) => throw new NotSupportedException();

    /// <inheritdoc/>
    public override void SetLength(long value) => throw new NotSupportedException();

    /// <summary>Switches to a socket that has taken over <see cref="Socket"/>. Only valid before the first read or write.</summary>
    internal void Reroute(Socket socket) => network = new NetworkStream(socket, ownsSocket: true);

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing) network.Dispose();
        base.Dispose(disposing);
    }

    private static int ZeroOrThrow(SocketError error) => error is SocketError.WouldBlock or SocketError.Interrupted
        ? 0
        : throw new IOException($"the connection was lost: {new SocketException((int)error).Message}");
}
