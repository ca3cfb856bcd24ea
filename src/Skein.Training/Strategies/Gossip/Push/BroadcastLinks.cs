using System.Net.Sockets;
using Microsoft.Extensions.Logging;
using Skein.Collectives.Connections;
using Skein.Collectives.Primitives;
using Skein.Core.Wire;

namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>
/// The peer-to-peer connections of a <see cref="ModelBroadcast"/>, which spreads bytes from rank 0 along a tree in push gossip. A rank that
/// has the content offers it in the background, and a rank that lacks it fetches it from the peer that rank 0 names. A request is the
/// broadcast's number, and the reply is the content.
/// </summary>
internal sealed class BroadcastLinks : IAsyncDisposable
{
    private readonly PushNetwork network;
    private readonly PeerExchange peerExchange;
    private readonly CancellationTokenSource closing = new();
    private volatile Offered? offered;

    // The connection to the peer that this rank fetches from. It stays open, because that peer changes only with the membership.
    private Source? source;

    public BroadcastLinks(PushNetwork network, PeerExchange peerExchange)
    {
        this.network = network;
        this.peerExchange = peerExchange;
        network.Accept(ConnectionPurpose.Data, (_, _, stream) => ServeAsync(stream));
    }

    /// <summary>Serves the content of a broadcast until <see cref="Withdraw"/>.</summary>
    public void Offer(long number, byte[] content) => offered = new Offered(number, content);

    public void Withdraw() => offered = null;

    /// <summary>Returns the content that a peer offers; null if the peer is lost, is unreachable, or takes half of the timeout.</summary>
    /// <exception cref="PeerLostException">Rank 0 is lost.</exception>
    public byte[]? TryFetch(int peer, long number)
    {
        using var limit = new CancellationTokenSource(network.Options.Timeout / 2);
        Task<byte[]?> fetching = TryFetchAsync(peer, number, limit.Token);
        try
        {
            while (!fetching.IsCompleted && !network.IsLost(peer))
            {
                peerExchange.ThrowIfLost();
                // The heartbeat makes rank 0 drop a frozen source, and not the rank that waits for it.
                peerExchange.ReportProgress();
                network.WaitBriefly(fetching);
            }
        }
        finally
        {
            limit.Cancel();
        }

        return fetching.Block();
    }

    public async ValueTask DisposeAsync()
    {
        await closing.CancelAsync().ConfigureAwait(false);
        await DisconnectAsync().ConfigureAwait(false);
    }

    private async Task<byte[]?> TryFetchAsync(int peer, long number, CancellationToken cancellationToken)
    {
        try
        {
            FrameConnection connection = await ConnectAsync(peer, cancellationToken).ConfigureAwait(false);
            var request = new FrameWriter();
            request.WriteInt64(number);
            _ = connection.SendAsync(request.ToFrame());
            byte[] reply = await connection.ReceiveAsync(cancellationToken).ConfigureAwait(false)
                ?? throw new IOException("its connection ended");
            return new FrameReader(reply).ReadBytes(reply.Length).ToArray();
        }
        catch (Exception error)
            when (error is SocketException or IOException or InvalidDataException or OperationCanceledException or SkeinException)
        {
            network.Options.Logger.LogInformation(
                "rank {Rank} did not get the model from rank {Peer}, and asks rank 0: {Reason}", network.Rank, peer, error.Message);
            await DisconnectAsync().ConfigureAwait(false);
            return null;
        }
    }

    private async Task<FrameConnection> ConnectAsync(int peer, CancellationToken cancellationToken)
    {
        if (source is { } open && open.Peer == peer && open.Incarnation >= network.IncarnationOf(peer)) return open.Connection;
        await DisconnectAsync().ConfigureAwait(false);
        (PeerStream stream, long incarnation) =
            await network.ConnectAsync(peer, ConnectionPurpose.Data, cancellationToken).ConfigureAwait(false);
        var connection = new FrameConnection(stream, peerExchange.MaximumLength);
        source = new Source(peer, incarnation, connection);
        return connection;
    }

    private async Task DisconnectAsync()
    {
        if (Interlocked.Exchange(ref source, null) is { } open) await open.Connection.DisposeAsync().ConfigureAwait(false);
    }

    private async Task ServeAsync(PeerStream stream)
    {
        await using var connection = new FrameConnection(stream, sizeof(long));
        try
        {
            while (await connection.ReceiveAsync(closing.Token).ConfigureAwait(false) is { } request)
            {
                // A process that was dropped or replaced may still offer an earlier broadcast.
                if (offered is not { } offer || offer.Number != new FrameReader(request).ReadInt64()) return;
                var reply = new FrameWriter();
                reply.WriteBytes(offer.Content);
                _ = connection.SendAsync(reply.ToFrame());
            }
        }
        catch (OperationCanceledException)
        {
            // This rank is leaving.
        }
    }

    private sealed record Offered(long Number, byte[] Content);

    /// <summary>An open connection to one process of a peer. A restarted peer has a higher incarnation.</summary>
    private sealed record Source(int Peer, long Incarnation, FrameConnection Connection);
}
