using System.Buffers.Binary;
using System.Threading.Channels;
using Skein.Core.Chaos;
using Skein.Core.Wire;

namespace Skein.Collectives.Connections;

/// <summary>
/// Length-prefixed frames on an authenticated connection. Sending is ordered and never blocks; one caller at a time receives.
/// </summary>
internal sealed class FrameConnection : IAsyncDisposable
{
    private static readonly TimeSpan FlushLimit = TimeSpan.FromSeconds(1);

    private readonly PeerStream stream;
    private readonly int maximumLength;
    private readonly byte[] prefix = new byte[FrameWriter.PrefixLength];
    private readonly Channel<(byte[] Frame, TaskCompletionSource Written)> outgoing =
        Channel.CreateUnbounded<(byte[], TaskCompletionSource)>(new UnboundedChannelOptions { SingleReader = true });
    private readonly Task writing;

    /// <summary>Wraps a connection and takes ownership of it.</summary>
    /// <param name="stream">Owned from now on.</param>
    /// <param name="maximumLength">The longest frame accepted from the other side, in bytes.</param>
    public FrameConnection(PeerStream stream, int maximumLength)
    {
        this.stream = stream;
        this.maximumLength = maximumLength;
        writing = Task.Run(WriteAsync);
    }

    /// <summary>
    /// Queues a frame built by <see cref="FrameWriter"/>. The task completes when the operating system has accepted it, and need not be
    /// awaited.
    /// </summary>
    public Task SendAsync(byte[] frame)
    {
        var written = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        if (!outgoing.Writer.TryWrite((frame, written))) Fail(written, new IOException("the connection is closed"));
        return written.Task;
    }

    /// <summary>Receives the next frame and returns its content; returns null if the connection has closed or failed.</summary>
    /// <exception cref="InvalidDataException">The frame is longer than allowed, or was altered in transit.</exception>
    public async Task<byte[]?> ReceiveAsync(CancellationToken cancellationToken = default)
    {
        byte[]? content = await ReadAsync(cancellationToken).ConfigureAwait(false);
        await InjectedFaults.OfThisProcess.Reconnection.WaitAsync(cancellationToken).ConfigureAwait(false);
        return content;
    }

    /// <summary>Sends the queued frames, waiting at most one second, and closes the connection.</summary>
    public async ValueTask DisposeAsync()
    {
        outgoing.Writer.TryComplete();
        await Task.WhenAny(writing, Task.Delay(FlushLimit)).ConfigureAwait(false);
        try
        {
            stream.Socket.Shutdown(SocketShutdown.Send);
        }
        catch (Exception error) when (error is SocketException or ObjectDisposedException)
        {
            // The other side closed first.
        }

        await stream.DisposeAsync().ConfigureAwait(false);
    }

    private async Task<byte[]?> ReadAsync(CancellationToken cancellationToken)
    {
        try
        {
            await stream.ReadExactlyAsync(prefix, cancellationToken).ConfigureAwait(false);
            uint length = BinaryPrimitives.ReadUInt32LittleEndian(prefix);
            if (length > maximumLength)
            {
                throw new InvalidDataException($"a frame of {length} bytes was announced; at most {maximumLength} are allowed");
            }

            var content = new byte[length];
            await stream.ReadExactlyAsync(content, cancellationToken).ConfigureAwait(false);
            return content;
        }
        catch (InvalidRecordException error)
        {
            throw new InvalidDataException(error.Message, error);
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException)
        {
            return null;
        }
    }

    private async Task WriteAsync()
    {
        Exception? broken = null;
        await foreach ((byte[] frame, TaskCompletionSource written) in outgoing.Reader.ReadAllAsync().ConfigureAwait(false))
        {
            await InjectedFaults.OfThisProcess.Reconnection.ConfigureAwait(false);
            try
            {
                if (broken is null) await stream.WriteAsync(frame).ConfigureAwait(false);
            }
            catch (Exception error) when (error is IOException or ObjectDisposedException)
            {
                broken = error;
            }

            if (broken is null) written.SetResult();
            else Fail(written, broken);
        }
    }

    private static void Fail(TaskCompletionSource written, Exception error)
    {
        written.SetException(error);
        _ = written.Task.Exception; // Observed here, for those who ignore the task.
    }
}
