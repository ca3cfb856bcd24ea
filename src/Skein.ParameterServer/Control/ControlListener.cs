using System.Net;
using System.Threading.Channels;
using Microsoft.Extensions.Logging;
using Skein.Collectives;
using Skein.Collectives.Connections;
using Skein.Collectives.Rendezvous;

namespace Skein.ParameterServer.Control;

/// <summary>
/// Accepts connections for a <see cref="ControlService"/> from peers that authenticate with the job secret. Unauthenticated connections use
/// bounded resources and do not delay others. Thread-safe.
/// </summary>
internal sealed class ControlListener : IAsyncDisposable
{
    private readonly AuthenticatedListener listener;
    private readonly Channel<PeerStream> accepted = Channel.CreateUnbounded<PeerStream>();

    private ControlListener(AuthenticatedListener listener)
    {
        this.listener = listener;
        listener.Serve(ConnectionPurpose.Control, (stream, _) =>
        {
            if (!accepted.Writer.TryWrite(stream)) stream.Dispose();
            return Task.CompletedTask;
        });
    }

    /// <summary>The listening address, including the actual port if port 0 was requested.</summary>
    public IPEndPoint Endpoint => listener.Endpoint;

    /// <inheritdoc cref="AuthenticatedListener.StartWithin"/>
    internal static ControlListener StartWithin(PortRange? ports, IPEndPoint endpoint, JobSecret secret, ILogger? logger) =>
        new(AuthenticatedListener.StartWithin(ports, endpoint, secret, logger));

    /// <summary>
    /// Waits for the next authenticated connection, which the caller must dispose. Returns null once the listener is disposed.
    /// </summary>
    public async ValueTask<PeerStream?> AcceptStreamAsync(CancellationToken cancellationToken = default) =>
        await accepted.Reader.WaitToReadAsync(cancellationToken).ConfigureAwait(false) && accepted.Reader.TryRead(out PeerStream? stream)
            ? stream
            : null;

    /// <summary>Stops listening and closes connections that have not been accepted.</summary>
    public async ValueTask DisposeAsync()
    {
        await listener.DisposeAsync().ConfigureAwait(false);
        accepted.Writer.TryComplete();
        while (accepted.Reader.TryRead(out PeerStream? stream)) stream.Dispose();
    }
}
