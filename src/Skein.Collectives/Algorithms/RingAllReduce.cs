using Skein.Collectives.Transports;

namespace Skein.Collectives.Algorithms;

/// <summary>
/// Ring all-reduce (Patarasuk and Yuan 2009): the buffer is cut into one segment per rank. In N - 1 steps each segment travels
/// once around the ring and is reduced on the way, and in N - 1 more the results travel around.
/// </summary>
/// <remarks>
/// Pipelined: the 2(N - 1) steps form one stream to the right and one from the left. Bytes are reduced and passed on
/// as they arrive, so the socket always has a segment's worth to send. The link then stays busy during the network's
/// delay, and while this thread waits for a core that the backward pass uses.
/// Each segment is summed in ring order, starting with its own rank: the same on all ranks, whatever the timing.
/// </remarks>
internal static unsafe class RingAllReduce
{
    // Large enough for a system call of its own. As a multiple of every vector's size, it cannot change the result.
    private const int GranuleBytes = 32 << 10;

    /// <param name="links">The streams of this call.</param>
    /// <param name="call">The buffer to reduce in place is its output.</param>
    /// <param name="ring">The ranks that take part, in ring order.</param>
    /// <param name="rankCounts">How many ranks' contributions each of them brings; one by default.</param>
    public static void Run(Links links, CollectiveCall call, int[] ring, int[]? rankCounts = null)
    {
        int n = ring.Length;
        int me = Array.IndexOf(ring, links.Rank);
        int right = ring[(me + 1) % n], left = ring[(me + n - 1) % n];
        links.Prepare(right);
        int steps = 2 * (n - 1);
        byte* scratch = links.Scratch;
        nint piece = links.PieceBytes;
        int sendStep = 0, receiveStep = 0, arrivingRanks = Held(me - 1);

        // The bytes of the arriving segment that are ready to be passed on.
        nint ready = 0;
        Links.Stream outgoing = Segment(me, right, false), arriving = Segment(me - 1, left, true);
        while (sendStep < steps || receiveStep < steps)
        {
            bool moved = false;
            nint available = 0;
            if (sendStep < steps)
            {
                // A step sends the segment that the step before received; the first sends the own one.
                if (sendStep == 0 || sendStep <= receiveStep) available = outgoing.Length;
                else if (sendStep == receiveStep + 1) available = ready;
                moved = links.Push(ref outgoing, available);
                if (available == outgoing.Length && links.Sent(outgoing))
                {
                    moved = true;
                    if (++sendStep < steps) outgoing = Segment(me - sendStep, right, false);
                }
            }

            if (receiveStep < steps)
            {
                moved |= links.Pull(ref arriving);
                nint arrived = CountWholeGranules(arriving, piece);
                if (arriving.Wraps && arrived > ready)
                {
                    byte* accumulator = Address(me - receiveStep - 1) + ready;
                    links.Accumulate(call, accumulator, scratch + (ready % piece), arrived - ready, Held(me), arrivingRanks);
                }

                ready = arrived;
                if (links.Received(arriving))
                {
                    moved = true;
                    ready = 0;
                    if (++receiveStep < steps) arriving = Segment(me - receiveStep - 1, left, receiveStep < n - 1);
                    arrivingRanks += Held(me - receiveStep - 1);
                }
            }

            if (moved) links.Progressed();
            else links.Idle(available > outgoing.Done ? right : -1, receiveStep < steps ? left : -1);
        }

        int Wrap(int segment) => (segment + (2 * n)) % n;

        int Held(int member) => rankCounts is null ? 1 : rankCounts[Wrap(member)];

        byte* Address(int segment) => call.Output + (EvenParts.Start(call.Count, n, Wrap(segment)) * call.ElementSize);

        Links.Stream Segment(int segment, int peer, bool reducing)
        {
            nint length = (nint)(EvenParts.Length(call.Count, n, Wrap(segment)) * call.ElementSize);
            return new Links.Stream(peer, reducing ? scratch : Address(segment), length) { Wraps = reducing };
        }
    }

    // The end of a piece counts in any case, because the next piece overwrites it.
    private static nint CountWholeGranules(in Links.Stream stream, nint piece) =>
        stream.AtPieceEnd(piece) ? stream.Done : stream.Done - (stream.Done % piece % GranuleBytes);
}
