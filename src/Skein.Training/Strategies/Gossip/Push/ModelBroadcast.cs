namespace Skein.Training;

/// <summary>
/// Gives every living rank the bytes of rank 0, which sends them to only a few. In each further round, every rank that has them serves one
/// that lacks them, so it sends at most log2(ranks) copies. Rank 0 serves a rank whose source has failed. Not thread-safe.
/// </summary>
/// <remarks>
/// Rank 0 sends the initial model and each mean to three ranks. It also serves a restarted rank, and a rank whose source is unreachable or
/// takes half of the timeout.
/// </remarks>
internal sealed class ModelBroadcast(PushNetwork network, PeerExchange peerExchange) : IAsyncDisposable
{
    // A rank's state, which it brings to each round.
    internal const byte Lacking = 0, Holding = 1, Failed = 2;

    // The first byte of rank 0's answer. Fetch is followed by a rank, and the last two by the content.
    private const byte Wait = 0, End = 1, Fetch = 2, Deliver = 3, DeliverAndEnd = 4;

    private const int FirstReceivers = 3;

    // Content of up to so many bytes is cheaper to send to all than further rounds are.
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

    /// <summary>Returns the answer for each rank. The state of a lost rank is null.</summary>
    internal static byte[][] PlanRound(byte[]?[] states, byte[] content)
    {
        int[] sources = FindRanks(states, Holding);
        int[] lacking = FindRanks(states, Lacking);
        int direct = sources.Length == 0 ? FirstReceivers : 0;
        if (content.Length <= MaxDirectBytes) direct = lacking.Length;
        bool isLast = lacking.Length <= direct;

        byte[] idle = [isLast ? End : Wait];
        byte[][] answers = [.. Enumerable.Repeat(idle, states.Length)];
        foreach ((int rank, int source) in lacking.Skip(direct).Zip(sources)) answers[rank] = [Fetch, .. BitConverter.GetBytes(source)];
        byte[]? delivery = null;
        foreach (int rank in lacking.Take(direct).Concat(FindRanks(states, Failed)))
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
