using System.IO.Pipelines;
using Microsoft.AspNetCore.Connections;
using Skein.Collectives.Connections;

namespace Skein.Hosting.ParameterServers;

/// <summary>
/// Presents an encrypted stream to Kestrel, whose own transport takes only sockets. Like that transport, it copies between pipes and the
/// connection on the thread pool, so that Kestrel sees a lost connection as the end of its pipes and never as a failed write.
/// </summary>
internal sealed class StreamConnection : DefaultConnectionContext, IDuplexPipe
{
    private readonly PeerStream stream;
    private readonly Pipe incoming = new(new PipeOptions(useSynchronizationContext: false));
    private readonly Pipe outgoing = new(new PipeOptions(useSynchronizationContext: false));
    private readonly CancellationTokenSource closed = new();
    private readonly Task copying;

    /// <param name="stream">Owned from now on.</param>
    public StreamConnection(PeerStream stream)
    {
        this.stream = stream;
        (LocalEndPoint, RemoteEndPoint) = (stream.Socket.LocalEndPoint, stream.Socket.RemoteEndPoint);
        Transport = this;
        ConnectionClosed = closed.Token;
        copying = Task.WhenAll(Task.Run(ReceiveAsync), Task.Run(SendAsync));
    }

    public PipeReader Input => incoming.Reader;

    public PipeWriter Output => outgoing.Writer;

    public override void Abort(ConnectionAbortedException abortReason)
    {
        stream.Dispose();
        outgoing.Reader.CancelPendingRead();
    }

    public override async ValueTask DisposeAsync()
    {
        await incoming.Reader.CompleteAsync().ConfigureAwait(false);
        await outgoing.Writer.CompleteAsync().ConfigureAwait(false);
        await copying.ConfigureAwait(false);
        closed.Dispose();
        await base.DisposeAsync().ConfigureAwait(false);
    }

    private static bool IsClosure(Exception error) => error is IOException or ObjectDisposedException or OperationCanceledException;

    private async Task ReceiveAsync()
    {
        Exception? reset = null;
        try
        {
            await stream.CopyToAsync(incoming.Writer).ConfigureAwait(false);
        }
        catch (Exception error) when (IsClosure(error))
        {
            reset = new ConnectionResetException(error.Message, error);
        }

        await incoming.Writer.CompleteAsync(reset).ConfigureAwait(false);
        await closed.CancelAsync().ConfigureAwait(false);
    }

    private async Task SendAsync()
    {
        try
        {
            await outgoing.Reader.CopyToAsync(stream).ConfigureAwait(false);
        }
        catch (Exception error) when (IsClosure(error))
        {
            // Closing the stream ends the receiving loop, which tells Kestrel.
        }

        await stream.DisposeAsync().ConfigureAwait(false);
        await outgoing.Reader.CompleteAsync().ConfigureAwait(false);
        incoming.Writer.CancelPendingFlush();
    }
}
