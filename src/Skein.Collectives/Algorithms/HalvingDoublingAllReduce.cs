using System.Numerics;

namespace Skein.Collectives.Algorithms;

/// <summary>
/// All-reduce by recursive halving and doubling (Thakur, Rabenseifner and Gropp 2005). In each of log2 N steps, two partners swap halves of
/// their current range and each reduces one half: a reduce-scatter. The same steps in reverse all-gather the result. For short buffers,
/// partners instead swap and reduce the whole buffer, which needs only log2 N steps (recursive doubling).
/// </summary>
/// <remarks>
/// The exchanges need a power of two of participants. Each excess member is therefore "folded" into a neighbour: it sends its buffer there
/// first, and receives the result last. The remaining members are numbered by "position", and partners' positions differ in one bit.
/// <para>Of 6 members, for example, 0 is folded into 1, and 2 into 3. Members 1, 3, 4 and 5 then have the positions 0 to 3.</para>
/// </remarks>
internal static unsafe class HalvingDoublingAllReduce
{
    /// <summary>The buffer size up to which latency dominates a step's cost, so that recursive doubling is faster.</summary>
    public const int MaxRecursiveDoublingBytes = 16 * 1024;

    /// <summary>All-reduces the call's output among all ranks.</summary>
    public static void Run(Links links, CollectiveCall call, int[] ranks) => Run(links, call, call.Output, ranks, rankCounts: null);

    /// <summary>
    /// All-reduces a buffer of up to <see cref="MaxRecursiveDoublingBytes"/> among some ranks. <paramref name="rankCounts"/> is the number
    /// of ranks already reduced into each member's buffer, which an average needs.
    /// </summary>
    public static void RunRecursiveDoubling(Links links, CollectiveCall call, byte* buffer, int[] members, int[] rankCounts) =>
        Run(links, call, buffer, members, rankCounts);

    private static void Run(Links links, CollectiveCall call, byte* buffer, int[] members, int[]? rankCounts)
    {
        int local = Array.IndexOf(members, links.Rank);
        int participants = 1 << BitOperations.Log2((uint)members.Length);
        int folded = members.Length - participants;
        nint bytes = (nint)(call.Count * call.ElementSize);

        // The first 2 × folded members pair up: each even one sends its values to the odd one, and waits for the result.
        bool isPaired = local < 2 * folded;
        if (isPaired && local % 2 == 0)
        {
            links.Send(members[local + 1], buffer, bytes);
            links.Receive(members[local + 1], buffer, bytes);
            return;
        }

        int position = isPaired ? local / 2 : local - folded;
        Span<int> partners = stackalloc int[BitOperations.Log2((uint)participants)];
        for (int level = 0; level < partners.Length; level++) partners[level] = members[MemberAt(position ^ (1 << level), folded)];
        links.Prepare(partners);
        if (isPaired)
        {
            links.ExchangeReduce(
                to: -1, send: null, sendBytes: 0, from: members[local - 1], buffer, bytes, call,
                localRanks: rankCounts?[local] ?? 1, arrivingRanks: rankCounts?[local - 1] ?? 1);
        }

        if (bytes <= MaxRecursiveDoublingBytes) RecursiveDoubling(links, call, buffer, members, rankCounts, position, folded);
        else HalveAndDouble(links, call, position, participants, folded);
        if (isPaired) links.Send(members[local - 1], buffer, bytes);
    }

    /// <summary>Swaps and reduces the entire buffer with the positions that differ in bit 0, then bit 1, and so on.</summary>
    private static void RecursiveDoubling(
        Links links, CollectiveCall call, byte* buffer, int[] members, int[]? rankCounts, int position, int folded)
    {
        nint bytes = (nint)(call.Count * call.ElementSize);
        byte* received = links.ReserveScratch(MaxRecursiveDoublingBytes);
        for (int mask = 1; mask < members.Length - folded; mask <<= 1)
        {
            int partner = members[MemberAt(position ^ mask, folded)];
            links.Exchange(partner, buffer, bytes, partner, received, bytes);
            // An average needs the number of ranks in each partial sum. "& -mask" rounds a position down to the start of its block.
            links.Accumulate(call, buffer, received, bytes, CountRanks(position & -mask), CountRanks((position ^ mask) & -mask));

            // The earlier steps have summed each aligned block of mask positions. This counts the ranks of the block that starts at a
            // position, including those of the folded members.
            int CountRanks(int blockStart)
            {
                int end = blockStart + mask + Math.Min(blockStart + mask, folded);
                int ranks = 0;
                for (int member = blockStart + Math.Min(blockStart, folded); member < end; member++) ranks += rankCounts?[member] ?? 1;
                return ranks;
            }
        }
    }

    /// <summary>Reduce-scatters and then all-gathers the call's output. All ranks are members, so a member is its rank.</summary>
    private static void HalveAndDouble(Links links, CollectiveCall call, int position, int participants, int folded)
    {
        int size = call.ElementSize;
        // ranges[level] holds the elements that this rank is responsible for before that level.
        int depth = BitOperations.Log2((uint)participants);
        Span<(long Low, long High)> ranges = stackalloc (long, long)[depth + 1];
        ranges[0] = (0, call.Count);

        // Reduce-scatter: send one half of the range to the partner, and add the partner's values to the other half.
        for (int level = 0; level < depth; level++)
        {
            int mask = participants >> (level + 1);
            int partner = MemberAt(position ^ mask, folded);
            (long low, long high) = ranges[level];
            long middle = low + ((high - low) / 2);
            bool keepsLow = (position & mask) == 0;
            (long Low, long High) retained = keepsLow ? (low, middle) : (middle, high);
            (long Low, long High) sent = keepsLow ? (middle, high) : (low, middle);
            links.ExchangeReduce(
                partner, call.Output + (sent.Low * size), (nint)((sent.High - sent.Low) * size),
                partner, call.Output + (retained.Low * size), (nint)((retained.High - retained.Low) * size),
                call, CountRanks(position), CountRanks(position ^ mask));
            ranges[level + 1] = retained;

            // Counts the ranks in a position's partial sum, which an average needs: the positions a multiple of 2 × mask away from it, plus
            // one folded member for each of those positions that is below "folded".
            int CountRanks(int holder)
            {
                int stride = 2 * mask, first = holder % stride;
                return (participants / stride) + ((Math.Max(0, folded - first) + stride - 1) / stride);
            }
        }

        // All-gather: send the finished half of each range to the partner, and receive the other half.
        for (int level = depth - 1; level >= 0; level--)
        {
            int mask = participants >> (level + 1);
            int partner = MemberAt(position ^ mask, folded);
            (long Low, long High) sent = ranges[level + 1], full = ranges[level];
            bool keepsLow = (position & mask) == 0;
            (long Low, long High) received = keepsLow ? (sent.High, full.High) : (full.Low, sent.Low);
            links.Exchange(
                partner, call.Output + (sent.Low * size), (nint)((sent.High - sent.Low) * size),
                partner, call.Output + (received.Low * size), (nint)((received.High - received.Low) * size));
        }
    }

    /// <summary>Returns a position's index among the members. The first positions are the odd members of the folded pairs.</summary>
    private static int MemberAt(int position, int folded) => position < folded ? (position * 2) + 1 : position + folded;
}
