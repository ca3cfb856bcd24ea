namespace Skein.Collectives.Connections;

/// <summary>A connection that carries <see cref="RecordCipher"/>'s records. It has no threads of its own.</summary>
/// <param name="socket">Connected, past its handshake, and owned from now on.</param>
/// <param name="sendKey">The key of the outgoing direction.</param>
/// <param name="receiveKey">The key of the incoming direction.</param>
/// <param name="rejected">Called for the first invalid record, before the read throws.</param>
internal sealed class EncryptedStream(Socket socket, byte[] sendKey, byte[] receiveKey, Action<InvalidRecordException>? rejected = null)
    : PeerStream(socket)
{
    private readonly RecordWriter writer = new(sendKey);
    private readonly RecordReader reader = new(receiveKey);
    private bool failed;

    public override bool IsEncrypted => true;

    /// <summary>True if a read would make progress without the socket, so that polling the socket could wait forever.</summary>
    public bool HasBuffered => reader.IsReady;

    public override int TryRead(Span<byte> buffer)
    {
        while (!reader.IsReady)
        {
            int count = base.TryRead(reader.Space().Span);
            if (count <= 0) return count == 0 ? 0 : EndOfStream(-1);
            reader.Advance(count);
        }

        return Decrypt(buffer);
    }

    public override int TryWrite(ReadOnlySpan<byte> bytes) => TryWrite(default, bytes);

    /// <summary>Writes <paramref name="header"/> and then <paramref name="payload"/> with one system call.</summary>
    /// <inheritdoc cref="PeerStream.TryWrite"/>
    public int TryWrite(ReadOnlySpan<byte> header, ReadOnlySpan<byte> payload)
    {
        if (writer.Unsent.IsEmpty) writer.Encrypt(header, payload);
        return writer.Advance(base.TryWrite(writer.Unsent.Span));
    }

    public override bool Poll(int microseconds, SelectMode mode) =>
        (mode == SelectMode.SelectRead && reader.IsReady) || base.Poll(microseconds, mode);

    [AsyncMethodBuilder(typeof(PoolingAsyncValueTaskMethodBuilder<>))]
    public override async ValueTask<int> ReadAsync(Memory<byte> buffer, CancellationToken cancellationToken = default)
    {
        cancellationToken.ThrowIfCancellationRequested();
        while (!reader.IsReady)
        {
            int count = await base.ReadAsync(reader.Space(), cancellationToken).ConfigureAwait(false);
            if (count == 0) return EndOfStream(0);
            reader.Advance(count);
        }

        return Decrypt(buffer.Span);
    }

    [AsyncMethodBuilder(typeof(PoolingAsyncValueTaskMethodBuilder))]
    public override async ValueTask WriteAsync(ReadOnlyMemory<byte> buffer, CancellationToken cancellationToken = default)
    {
        // The records of a write that was cancelled or failed must not be taken for the start of this one.
        if (!writer.Unsent.IsEmpty) throw new IOException("the connection is unusable, because an earlier write did not complete");
        while (!buffer.IsEmpty)
        {
            cancellationToken.ThrowIfCancellationRequested();
            writer.Encrypt(default, buffer.Span);
            await base.WriteAsync(writer.Unsent, cancellationToken).ConfigureAwait(false);
            buffer = buffer[writer.Advance(writer.Unsent.Length)..];
        }
    }

    protected override void Dispose(bool disposing)
    {
        base.Dispose(disposing);
        if (!disposing) return;
        writer.Dispose();
        reader.Dispose();
    }

    private int EndOfStream(int result) =>
        reader.IsInRecord ? throw new IOException("the connection was closed in the middle of an encrypted record") : result;

    private int Decrypt(Span<byte> buffer)
    {
        try
        {
            return reader.Read(buffer);
        }
        catch (InvalidRecordException error) when (!failed)
        {
            failed = true;
            rejected?.Invoke(error);
            Disconnect();
            throw;
        }
    }

    // Lets the sender fail too, instead of waiting for an answer. The descriptor stays open, since the owner may be polling it.
    private void Disconnect()
    {
        try
        {
            Socket.Shutdown(SocketShutdown.Both);
        }
        catch (SocketException)
        {
            // The other side closed first.
        }
    }
}
