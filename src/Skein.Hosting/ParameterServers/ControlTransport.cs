using Microsoft.AspNetCore.Connections;
using Microsoft.AspNetCore.Server.Kestrel.Transport.Sockets;
using Microsoft.Extensions.Logging;
using Skein.ParameterServer.Control;

namespace Skein.Hosting.ParameterServers;

/// <summary>
/// Gives Kestrel connections that have proved to know the job's secret, and no others: strangers end in the
/// <see cref="ControlListener"/>, with its limits, before a byte of HTTP is read.
/// </summary>
internal sealed class ControlTransport(PortRange? ports, JobSecret secret, ILogger logger) : IConnectionListenerFactory
{
    /// <inheritdoc/>
    public ValueTask<IConnectionListener> BindAsync(EndPoint endpoint, CancellationToken cancellationToken = default)
    {
        var listener = ControlListener.StartWithin(ports, (IPEndPoint)endpoint, secret, logger);
        return ValueTask.FromResult<IConnectionListener>(new Listener(listener, logger));
    }

    private sealed class Listener(ControlListener listener, ILogger logger) : IConnectionListener
    {
        private readonly SocketConnectionContextFactory connections = new(new SocketConnectionFactoryOptions(), logger);

        public EndPoint EndPoint => listener.Endpoint;

        public async ValueTask<ConnectionContext?> AcceptAsync(CancellationToken cancellationToken = default) =>
            await listener.AcceptStreamAsync(cancellationToken).ConfigureAwait(false) switch
            {
                null => null,
                { IsEncrypted: true } stream => new StreamConnection(stream),
                var stream => connections.Create(stream.Socket),
            };

        public ValueTask UnbindAsync(CancellationToken cancellationToken = default) => listener.DisposeAsync();

        public async ValueTask DisposeAsync()
        {
            await listener.DisposeAsync().ConfigureAwait(false);
            connections.Dispose();
        }
    }
}
