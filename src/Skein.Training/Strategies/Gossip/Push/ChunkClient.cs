using Skein.Core;

namespace Skein.Training;

/// <summary>
/// Takes one fit's chunks from rank 0. It asks ahead, just far enough to hide the round trip, because the others wait at their next
/// meeting for every chunk that this rank holds. Not thread-safe.
/// </summary>
internal sealed class ChunkClient(PeerExchangeClient peerExchange)
{
    private const int MaxAhead = 16;

    private int pendingRequests;

    /// <inheritdoc cref="ChunkQueue.Take"/>
    public ChunkGrant AcquireChunk(ChunkRequest request)
    {
        int targetPending = peerExchange.ArrivedGrants switch
        {
            0 => Math.Min(pendingRequests + 1, MaxAhead),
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
