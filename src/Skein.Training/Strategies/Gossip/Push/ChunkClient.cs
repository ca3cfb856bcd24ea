using Skein.Core.Work;

namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>
/// Fetches this rank's work in push gossip from the queue on rank 0. The rank requests a "chunk", which is one rank's part of a global
/// batch, and rank 0 answers with a "grant", which names the chunk. Not thread-safe.
/// </summary>
/// <remarks>
/// Requests are sent ahead, so that a grant is already there when the rank needs it. But the next synchronization waits for every chunk
/// that this rank has been granted, so the client aims to find exactly one grant waiting at each call.
/// </remarks>
internal sealed class ChunkClient(PeerExchangeClient peerExchange)
{
    private const int MaxPendingRequests = 16;

    // The requests whose grants have not been consumed yet, whether or not they have arrived.
    private int pendingRequests;

    /// <summary>Returns this rank's next chunk, and reports its progress to rank 0.</summary>
    public ChunkGrant AcquireChunk(ChunkRequest request)
    {
        // With no grant waiting, keep one more request pending from now on. With several, keep one fewer.
        int targetPending = peerExchange.ArrivedGrants switch
        {
            0 => Math.Min(pendingRequests + 1, MaxPendingRequests),
            1 => pendingRequests,
            _ => pendingRequests - 1,
        };
        if (pendingRequests == 0) SendRequest(request);
        ChunkGrant grant = peerExchange.ReceiveGrant();
        pendingRequests--;

        // Rank 0 counts this rank's chunks below FirstUnfinished as trained, which the new chunk is not.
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
