using Skein.Core;

namespace Skein.Training;

/// <summary>
/// Fetches this rank's work from the queue on rank 0. A chunk is one rank's part of a global batch. Requests are sent ahead, but only far
/// enough to hide the round trip, because the next synchronization waits for every chunk that this rank holds. Not thread-safe.
/// </summary>
internal sealed class ChunkClient(PeerExchangeClient peerExchange)
{
    private const int MaxPendingRequests = 16;

    private int pendingRequests;

    /// <inheritdoc cref="ChunkQueue.Take"/>
    public ChunkGrant AcquireChunk(ChunkRequest request)
    {
        // If no answer has arrived yet, this rank must ask further ahead. If several have, it asks too far ahead.
        int targetPending = peerExchange.ArrivedGrants switch
        {
            0 => Math.Min(pendingRequests + 1, MaxPendingRequests),
            1 => pendingRequests,
            _ => pendingRequests - 1,
        };
        if (pendingRequests == 0) SendRequest(request);
        ChunkGrant grant = peerExchange.ReceiveGrant();
        pendingRequests--;

        request = request with { FirstUnfinished = Math.Min(request.FirstUnfinished, grant.Chunk) };
        while (pendingRequests < targetPending) SendRequest(request);
        return grant;
    }

    private void SendRequest(ChunkRequest request)
    {
        peerExchange.RequestChunk(request);
        pendingRequests++;
    }
}
