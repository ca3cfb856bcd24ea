namespace Skein.ParameterServer.Shards;

/// <summary>
/// A shard's answers. Those that tell of a change wait until the backup, if there is one, has it too, so that no single failure loses what
/// a worker relies on. Not thread-safe.
/// </summary>
internal sealed class ShardAnswers
{
    private readonly Queue<(long Forwarded, ShardConnection Peer, MessageHeader Header, ParameterValues? Values)> waiting = new();
    private ReplicaLink? replica;
    private long replicated;

    /// <summary>The backup's stream; null for none. Without one, what waited for the backup is answered.</summary>
    public ReplicaLink? Replica
    {
        get => replica;
        set
        {
            replica = value;
            if (value is null) Replicated(long.MaxValue);
            replicated = 0;
        }
    }

    /// <summary>The backup has everything up to message <paramref name="sequence"/>.</summary>
    public void Replicated(long sequence)
    {
        replicated = sequence;
        while (waiting.TryPeek(out var next) && next.Forwarded <= sequence)
        {
            waiting.Dequeue();
            next.Peer.Send(next.Header, next.Values);
        }
    }

    /// <summary>Answers now, or once the backup has what was forwarded.</summary>
    public void Answer(ShardRequest request, MessageHeader answer, ParameterValues? values = null)
    {
        answer.Sequence = request.Header.Sequence;
        if (replica is null || replica.Forwarded <= replicated) request.Peer.Send(answer, values);
        else waiting.Enqueue((replica.Forwarded, request.Peer, answer, values));
    }
}
