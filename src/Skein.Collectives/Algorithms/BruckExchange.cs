using System.Numerics;

namespace Skein.Collectives.Algorithms;

/// <summary>
/// Bruck's all-gather and reduce-scatter, in place, in ⌈log2 N⌉ steps for N members (Bruck et al. 1997, "Efficient algorithms for
/// all-to-all communications in multiport message-passing systems"). The buffer has one part for each member. In the all-gather's step with
/// distance d = 1, 2, 4, …, member i sends the d parts that it holds (those ending at part i) to member i + d, and receives d parts from
/// member i - d. The same steps in reverse, adding instead of copying, are the reduce-scatter. For any N, a member sends as many parts as
/// in a ring.
/// </summary>
/// <remarks>
/// With five members, member 4 sends part 4 to member 0, then parts 3 and 4 to member 1, and then part 4 to member 3. The last step sends
/// only the N - d parts that the receiver still lacks. A step's parts form one <em>message</em>, which the transport delivers in
/// <em>pieces</em> of a fixed size.
/// </remarks>
/// <param name="links">This rank's connections to its peers.</param>
/// <param name="members">The participating ranks. Indices of members and parts wrap around, modulo N.</param>
/// <param name="buffer">The parts of all members, one after another.</param>
/// <param name="starts">The byte offset of each part, followed by the buffer's length. Parts may be empty.</param>
internal readonly unsafe ref struct BruckExchange(Links links, int[] members, byte* buffer, ReadOnlySpan<nint> starts)
{
    /// <summary>
    /// The buffer size up to which three members run both steps at once. They can, because neither step forwards the other's data.
    /// </summary>
    /// <remarks>
    /// For larger buffers, a ring is as fast on nearby hosts, and takes at most 1.5 times as long as a tree on distant hosts.
    /// </remarks>
    public const int MaxSingleStepBytes = 544 << 10;

    private readonly ReadOnlySpan<nint> starts = starts;

    // This rank's index among the members.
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
        // The first step uses a ring's neighbours. Ranks that disagree on the algorithm thus still exchange call signatures, and report the
        // mismatch.
        for (int distance = 1; distance < members.Length; distance *= 2)
        {
            int from = Wrap(local - distance);
            Message sent = PlanMessage(Wrap(local + distance), lastPart: local, distance);
            Message received = PlanMessage(from, lastPart: from, distance);
            Exchange(sent, received, reduction: null);
        }
    }

    /// <summary>
    /// Leaves each member with the reduced values of its part. Sums are pairwise, so a value is rounded only once a step.
    /// </summary>
    /// <param name="call">The collective, which gives the element type and the reduction.</param>
    /// <param name="rankCounts">
    /// The number of ranks already reduced into each member's buffer, which an average needs; null for one each.
    /// </param>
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
            Message sent = PlanMessage(to, lastPart: to, distance);
            Message received = PlanMessage(Wrap(local + distance), lastPart: local, distance);
            Exchange(sent, received, new Reduction(call, rankCounts, distance));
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

        // Add in the order of the two separate steps, so that the rounding is the same.
        int localRanks = rankCounts?[local] ?? 1, previousRanks = rankCounts?[previous] ?? 1;
        links.Accumulate(call, buffer + starts[local], fromPrevious, length, localRanks, previousRanks);
        links.Accumulate(call, buffer + starts[local], fromNext, length, localRanks + previousRanks, rankCounts?[next] ?? 1);
    }

    /// <summary>Returns a stream that sends a part to a member, or receives it from that member.</summary>
    private Links.Stream OpenPart(int member, int part) => new(members[member], buffer + starts[part], starts[part + 1] - starts[part]);

    /// <summary>Opens the connections to the receivers of all steps at once, so that their handshakes overlap.</summary>
    private void Connect(int direction)
    {
        Span<int> peers = stackalloc int[32];
        int count = 0;
        for (int distance = 1; distance < members.Length; distance *= 2) peers[count++] = members[Wrap(local + (direction * distance))];
        links.Prepare(peers[..count]);
    }

    private int Wrap(int member) => (member + members.Length) % members.Length;

    /// <summary>
    /// Returns the message that a step exchanges with a member: the consecutive parts that end at <paramref name="lastPart"/>.
    /// </summary>
    private Message PlanMessage(int member, int lastPart, int distance)
    {
        int firstPart = lastPart + 1 - Math.Min(distance, members.Length - distance);
        nint start = starts[Wrap(firstPart)];
        nint end = starts[lastPart + 1];
        if (firstPart >= 0) return new Message(members[member], start, end - start, WrappedLength: 0);
        return new Message(members[member], start, starts[^1] - start, WrappedLength: end);
    }

    /// <summary>
    /// Runs one step: sends a message while receiving another. With a reduction, the received bytes arrive in scratch memory, and are added
    /// to the buffer piece by piece.
    /// </summary>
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

            // A message that wraps around the buffer's end continues as a second stream.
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

    /// <summary>
    /// Returns the stream of a message. For a reduction, every piece is received at the start of the scratch memory (<c>Wraps</c>), and
    /// must be added before the next one arrives.
    /// </summary>
    private Links.Stream Open(Message message, bool reduces) =>
        new(message.Peer, reduces ? links.Scratch : buffer + message.Start, message.Length) { Wraps = reduces };

    /// <summary>
    /// Adds a received piece to the buffer. It goes part by part, because an average needs the number of ranks in both partial sums, and
    /// that number differs between the parts.
    /// </summary>
    private void Accumulate(Reduction step, nint pieceStart, nint pieceEnd)
    {
        for (int placesAfterOwner = 0; placesAfterOwner < step.Distance; placesAfterOwner++)
        {
            int part = Wrap(local - placesAfterOwner);
            nint start = Math.Max(pieceStart, starts[part]);
            nint end = Math.Min(pieceEnd, starts[part + 1]);
            if (start >= end) continue;
            int localRanks = CountRanks(step, part, placesAfterOwner);
            // The sender is one distance further from the owner than this member.
            int arrivingRanks = CountRanks(step, part, placesAfterOwner + step.Distance);
            links.Accumulate(step.Call, buffer + start, links.Scratch + (start - pieceStart), end - start, localRanks, arrivingRanks);
        }
    }

    /// <summary>
    /// Counts the ranks in the partial sum of a part, as held by the member that is <paramref name="places"/> places after the part's
    /// owner. The earlier steps had the distances 2d, 4d, …, so that member has summed itself and every 2d-th member after it.
    /// </summary>
    private int CountRanks(Reduction step, int part, int places)
    {
        int ranks = 0;
        for (int place = places; place < members.Length; place += 2 * step.Distance) ranks += step.RankCounts?[Wrap(part + place)] ?? 1;
        return ranks;
    }

    /// <summary>One step of a reduce-scatter.</summary>
    private readonly record struct Reduction(CollectiveCall Call, int[]? RankCounts, int Distance);

    /// <summary>A byte range of the buffer. If it wraps around, it continues with the buffer's first <c>WrappedLength</c> bytes.</summary>
    private readonly record struct Message(int Peer, nint Start, nint Length, nint WrappedLength)
    {
        public Message WrappedPart => new(Peer, 0, WrappedLength, 0);
    }
}
