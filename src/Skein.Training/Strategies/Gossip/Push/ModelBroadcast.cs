namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>
/// Broadcasts bytes, such as a model, from rank 0 to all living ranks along a tree, so that rank 0 does not send to everyone. Not
/// thread-safe.
/// </summary>
/// <remarks>
/// In each round, every rank reports whether it has the content, and rank 0 answers with an instruction. In the first round, rank 0
/// delivers the content to three ranks. In each later round, every rank that has it serves one rank that lacks it, so no rank sends more
/// than log2(ranks) copies. Rank 0 also serves a restarted rank, and a rank whose source is unreachable or takes half of the timeout.
/// </remarks>
internal sealed class ModelBroadcast(PushNetwork network, PeerExchange peerExchange) : IAsyncDisposable
{
    // The state that a rank reports in each round. Failed means that it could not fetch the content from its source.
    internal const byte Lacking = 0, Holding = 1, Failed = 2;

    // The first byte of rank 0's instruction. Fetch is followed by the source's rank, and the last two by the content.
    private const byte Wait = 0, End = 1, Fetch = 2, Deliver = 3, DeliverAndEnd = 4;

    private const int FirstReceivers = 3;

    // Sending content of up to this size to all ranks is cheaper than further rounds.
    private const int MaxDirectBytes = 256;

    private readonly BroadcastLinks links = new(network, peerExchange);

    /// <summary>Returns on every rank the result of <paramref name="read"/>, which only rank 0 calls. Collective.</summary>
    /// <exception cref="InvalidDataException">Rank 0's answer is malformed.</exception>
    public byte[] Run(string purpose, Func<byte[]> read)
    {
        long number = peerExchange.Rounds;
        byte[]? content = network.Rank == 0 ? read() : null;
        byte state = Lacking;
        while (true)
        {
            if (content is not null)
            {
                links.Offer(number, content);
                state = Holding;
            }

            byte[] answer = peerExchange.RunScatterRound(purpose, [state], states => PlanRound(states, content!));
            if (answer is [Deliver or DeliverAndEnd, ..]) content = answer[1..];
            if (answer is [End or DeliverAndEnd, ..] && content is not null)
            {
                links.Withdraw();
                return content;
            }

            if (answer is [Wait or Deliver, ..]) continue;
            content = links.TryFetch(ReadSource(answer, network.WorldSize), number);
            if (content is null) state = Failed;
        }
    }

    public ValueTask DisposeAsync() => links.DisposeAsync();

    /// <summary>Returns rank 0's instruction for each rank. A lost rank's state is null.</summary>
    internal static byte[][] PlanRound(byte[]?[] states, byte[] content)
    {
        int[] sources = FindRanks(states, Holding);
        int[] lacking = FindRanks(states, Lacking);
        int directReceivers = sources.Length == 0 ? FirstReceivers : 0;
        if (content.Length <= MaxDirectBytes) directReceivers = lacking.Length;
        bool isLast = lacking.Length <= directReceivers;

        byte[] idle = [isLast ? End : Wait];
        byte[][] answers = [.. Enumerable.Repeat(idle, states.Length)];
        foreach ((int rank, int source) in lacking.Skip(directReceivers).Zip(sources))
        {
            answers[rank] = [Fetch, .. BitConverter.GetBytes(source)];
        }

        byte[]? delivery = null;
        foreach (int rank in lacking.Take(directReceivers).Concat(FindRanks(states, Failed)))
        {
            delivery ??= [isLast ? DeliverAndEnd : Deliver, .. content];
            answers[rank] = delivery;
        }

        return answers;
    }

    /// <exception cref="InvalidDataException">The answer names no rank to fetch from.</exception>
    internal static int ReadSource(byte[] answer, int ranks)
    {
        int source = answer is [Fetch, _, _, _, _] ? BitConverter.ToInt32(answer, 1) : 0;
        if (source > 0 && source < ranks) return source;
        throw new InvalidDataException($"rank 0 sent a malformed answer of {answer.Length} bytes in a broadcast to {ranks} ranks");
    }

    private static int[] FindRanks(byte[]?[] states, byte wanted) =>
        [.. Enumerable.Range(1, states.Length - 1).Where(rank => states[rank] is [var state] && state == wanted)];
}
