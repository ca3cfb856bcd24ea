using System.Numerics;
using Skein.Collectives.Transports;

namespace Skein.Collectives.Algorithms;

/// <summary>
/// All-gather in place, in log2 N steps, rounded up, each of which doubles a member's parts (Bruck et al. 1997, "Efficient algorithms for
/// all-to-all communications in multiport message-passing systems"). The same steps in reverse are a reduce-scatter. For any N, each sends
/// as many parts as a ring.
/// </summary>
/// <param name="links">The streams of this call.</param>
/// <param name="members">The ranks that take part. Each has one part of the buffer, and the last precedes the first.</param>
/// <param name="buffer">All parts.</param>
/// <param name="starts">The byte offset of each part, and then that of the end. Parts may be empty.</param>
internal readonly unsafe ref struct BruckExchange(Links links, int[] members, byte* buffer, ReadOnlySpan<nint> starts)
{
    /// <summary>Up to this many bytes, three members take both steps at once, because neither forwards the other's data.</summary>
    /// <remarks>Above it, a ring is as fast on nearby hosts, and within 1.5 times a tree on distant ones.</remarks>
    public const int MaxSingleStepBytes = 544 << 10;

    private readonly ReadOnlySpan<nint> starts = starts;
    private readonly int local = Array.IndexOf(members, links.Rank);

    private bool UsesSingleStep => members.Length == 3 && starts[^1] <= MaxSingleStepBytes;

    /// <summary>Gives every member the parts of all others.</summary>
    public void AllGather()
    {
        if (UsesSingleStep)
        {
            int next = Wrap(local + 1), previous = Wrap(local - 1);
            links.ExchangeAll([OpenPart(next, local), OpenPart(previous, local)], [OpenPart(next, next), OpenPart(previous, previous)]);
            return;
        }

        Connect(direction: 1);
        // The first step has the ring's neighbours, so ranks that disagree on the algorithm still see each other's signatures.
        for (int distance = 1; distance < members.Length; distance *= 2)
        {
            int from = Wrap(local - distance);
            Exchange(PlanMessage(Wrap(local + distance), local, distance), PlanMessage(from, from, distance), reduction: null);
        }
    }

    /// <summary>Leaves each member with the result in its own part. Sums are pairwise, so a value is rounded only once a step.</summary>
    /// <param name="call">Names the type and the operation.</param>
    /// <param name="rankCounts">How many ranks' contributions each member brings; one by default.</param>
    public void ReduceScatter(CollectiveCall call, int[]? rankCounts = null)
    {
        if (UsesSingleStep)
        {
            ReduceScatterInSingleStep(call, rankCounts);
            return;
        }

        Connect(direction: -1);
        for (int distance = (int)BitOperations.RoundUpToPowerOf2((uint)members.Length) / 2; distance > 0; distance /= 2)
        {
            int to = Wrap(local - distance);
            Exchange(PlanMessage(to, to, distance), PlanMessage(Wrap(local + distance), local, distance), new Reduction(call, rankCounts, distance));
        }
    }

    private void ReduceScatterInSingleStep(CollectiveCall call, int[]? rankCounts)
    {
        int next = Wrap(local + 1), previous = Wrap(local - 1);
        nint length = starts[local + 1] - starts[local];
        byte* fromPrevious = links.ReserveScratch(2 * length);
        byte* fromNext = fromPrevious + length;
        links.ExchangeAll(
            [OpenPart(next, next), OpenPart(previous, previous)],
            [new(members[previous], fromPrevious, length), new(members[next], fromNext, length)]);

        // The order is that of two steps, so the rounding is too.
        int localRanks = rankCounts?[local] ?? 1, previousRanks = rankCounts?[previous] ?? 1;
        links.Accumulate(call, buffer + starts[local], fromPrevious, length, localRanks, previousRanks);
        links.Accumulate(call, buffer + starts[local], fromNext, length, localRanks + previousRanks, rankCounts?[next] ?? 1);
    }

    private Links.Stream OpenPart(int member, int part) => new(members[member], buffer + starts[part], starts[part + 1] - starts[part]);

    private void Connect(int direction)
    {
        Span<int> peers = stackalloc int[32];
        int count = 0;
        for (int distance = 1; distance < members.Length; distance *= 2) peers[count++] = members[Wrap(local + (direction * distance))];
        links.Prepare(peers[..count]);
    }

    private int Wrap(int member) => (member + members.Length) % members.Length;

    /// <summary>Returns the message of a step: consecutive parts, up to a given one.</summary>
    private Message PlanMessage(int member, int lastPart, int distance)
    {
        int firstPart = lastPart + 1 - Math.Min(distance, members.Length - distance);
        nint start = starts[Wrap(firstPart)];
        nint end = starts[lastPart + 1];
        return firstPart >= 0 ? new(members[member], start, end - start, 0) : new(members[member], start, starts[^1] - start, end);
    }

    private void Exchange(Message sent, Message received, Reduction? reduction)
    {
        bool reduces = reduction is not null;
        Links.Stream outgoing = Open(sent, reduces: false);
        Links.Stream arriving = Open(received, reduces);
        while (true)
        {
            bool moved = links.Push(ref outgoing, outgoing.Length);
            nint before = arriving.Done;
            moved |= links.Pull(ref arriving);
            if (reduction is { } step && arriving.Done != before && arriving.AtPieceEnd(links.PieceBytes))
            {
                nint pieceStart = before / links.PieceBytes * links.PieceBytes;
                Accumulate(step, received.Start + pieceStart, received.Start + arriving.Done);
            }

            bool isSent = links.Sent(outgoing);
            bool isReceived = links.Received(arriving);
            if (isSent && sent.WrappedLength > 0)
            {
                sent = sent.WrappedPart;
                outgoing = Open(sent, reduces: false);
                continue;
            }

            if (isReceived && received.WrappedLength > 0)
            {
                received = received.WrappedPart;
                arriving = Open(received, reduces);
                continue;
            }

            if (isSent && isReceived) return;
            if (moved) links.Progressed();
            else links.Idle(isSent ? -1 : sent.Peer, isReceived ? -1 : received.Peer);
        }
    }

    private Links.Stream Open(Message message, bool reduces) =>
        new(message.Peer, reduces ? links.Scratch : buffer + message.Start, message.Length) { Wraps = reduces };

    /// <summary>Adds the piece that has arrived, part by part, because the parts may stand for different numbers of ranks.</summary>
    private void Accumulate(Reduction step, nint pieceStart, nint pieceEnd)
    {
        for (int back = 0; back < step.Distance; back++)
        {
            int part = Wrap(local - back);
            nint start = Math.Max(pieceStart, starts[part]);
            nint end = Math.Min(pieceEnd, starts[part + 1]);
            if (start >= end) continue;
            int localRanks = CountRanks(step, part, back);
            int arrivingRanks = CountRanks(step, part, back + step.Distance);
            links.Accumulate(step.Call, buffer + start, links.Scratch + (start - pieceStart), end - start, localRanks, arrivingRanks);
        }
    }

    /// <summary>Counts the ranks in the partial result of the member that is so many places after a part's owner.</summary>
    private int CountRanks(Reduction step, int part, int places)
    {
        int ranks = 0;
        for (int place = places; place < members.Length; place += 2 * step.Distance) ranks += step.RankCounts?[Wrap(part + place)] ?? 1;
        return ranks;
    }

    private readonly record struct Reduction(CollectiveCall Call, int[]? RankCounts, int Distance);

    /// <summary>A range of bytes, which may continue at the start of the buffer.</summary>
    private readonly record struct Message(int Peer, nint Start, nint Length, nint WrappedLength)
    {
        public Message WrappedPart => new(Peer, 0, WrappedLength, 0);
    }
}
