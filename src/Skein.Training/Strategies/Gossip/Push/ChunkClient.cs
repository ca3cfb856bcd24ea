using Skein.Core;

namespace Skein.Training;

/// <summary>
/// Takes one fit's chunks from rank 0. It asks ahead, just far enough to hide the round trip, because the others wait at their next
/// meeting for every chunk that this rank holds. Not thread-safe.
/// </summary>
internal sealed class ChunkClient(PeerExchangeClient peerExchange)
{
    private const int MaxAhead = 16;

    private int ahead;

    /// <inheritdoc cref="ChunkQueue.Take"/>
    public ChunkGrant AcquireChunk(ChunkRequest request)
    {
        int wanted = peerExchange.ArrivedGrants switch
        {
            0 => Math.Min(ahead + 1, MaxAhead),
            1 => ahead,
            _ => ahead - 1,
        };
        if (ahead == 0) Ask(request);
        ChunkGrant grant = peerExchange.ReceiveGrant();
        ahead--;

        request = request with { FirstUnfinished = Math.Min(request.FirstUnfinished, grant.Chunk) };
        while (ahead < wanted) Ask(request);
        return grant;
    }

    private void Ask(ChunkRequest request)
    {
        peerExchange.RequestChunk(request);
        ahead++;
    }
}
