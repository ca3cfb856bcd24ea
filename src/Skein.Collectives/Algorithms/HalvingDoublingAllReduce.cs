using System.Numerics;
using Skein.Collectives.Transports;

namespace Skein.Collectives.Algorithms;

/// <summary>
/// Recursive halving and doubling (Thakur, Rabenseifner and Gropp 2005): log2 N exchanges in which partners halve
/// what they are responsible for, and log2 N more to collect the results. Short buffers are exchanged whole in
/// log2 N steps instead (recursive doubling). Where N is no power of two, the ranks beyond it fold into a neighbour.
/// </summary>
internal static unsafe class HalvingDoublingAllReduce
{
    /// <summary>The bytes up to which a step costs its latency rather than its bytes.</summary>
    public const int MaxRecursiveDoublingBytes = 16 * 1024;

    /// <summary>All-reduces the call's output among all ranks.</summary>
    public static void Run(Links links, CollectiveCall call, int[] ranks) => Run(links, call, call.Output, ranks, rankCounts: null);

    /// <summary>All-reduces up to <see cref="MaxRecursiveDoublingBytes"/> among members that each bring so many ranks' contributions.</summary>
    public static void RunRecursiveDoubling(Links links, CollectiveCall call, byte* buffer, int[] members, int[] rankCounts) =>
        Run(links, call, buffer, members, rankCounts);

    private static void Run(Links links, CollectiveCall call, byte* buffer, int[] members, int[]? rankCounts)
    {
        int local = Array.IndexOf(members, links.Rank);
        int power = 1 << BitOperations.Log2((uint)members.Length);
        int folded = members.Length - power;
        nint bytes = (nint)(call.Count * call.ElementSize);

        // The first 2 × folded members pair up: the even ones hand their values to the odd ones and wait for the result.
        bool isPaired = local < 2 * folded;
        if (isPaired && local % 2 == 0)
        {
            links.Send(members[local + 1], buffer, bytes);
            links.Receive(members[local + 1], buffer, bytes);
            return;
        }

        int position = isPaired ? local / 2 : local - folded;
        Span<int> partners = stackalloc int[BitOperations.Log2((uint)power)];
        for (int level = 0; level < partners.Length; level++) partners[level] = members[MemberAt(position ^ (1 << level), folded)];
        links.Prepare(partners);
        if (isPaired) links.ExchangeReduce(-1, null, 0, members[local - 1], buffer, bytes, call, rankCounts?[local] ?? 1, rankCounts?[local - 1] ?? 1);
        if (bytes <= MaxRecursiveDoublingBytes) RecursiveDoubling(links, call, buffer, members, rankCounts, position, folded);
        else HalveAndDouble(links, call, position, power, folded);
        if (isPaired) links.Send(members[local - 1], buffer, bytes);
    }

    private static void RecursiveDoubling(Links links, CollectiveCall call, byte* buffer, int[] members, int[]? rankCounts, int position, int folded)
    {
        nint bytes = (nint)(call.Count * call.ElementSize);
        byte* theirs = links.ReserveScratch(MaxRecursiveDoublingBytes);
        for (int mask = 1; mask < members.Length - folded; mask <<= 1)
        {
            int partner = members[MemberAt(position ^ mask, folded)];
            links.Exchange(partner, buffer, bytes, partner, theirs, bytes);
            links.Accumulate(call, buffer, theirs, bytes, CountRanks(position & -mask), CountRanks((position ^ mask) & -mask));

            // So far each block of mask positions has exchanged within itself.
            int CountRanks(int block)
            {
                int end = block + mask + Math.Min(block + mask, folded);
                int ranks = 0;
                for (int member = block + Math.Min(block, folded); member < end; member++) ranks += rankCounts?[member] ?? 1;
                return ranks;
            }
        }
    }

    private static void HalveAndDouble(Links links, CollectiveCall call, int position, int power, int folded)
    {
        int size = call.ElementSize;
        int depth = BitOperations.Log2((uint)power);
        Span<(long Low, long High)> ranges = stackalloc (long, long)[depth + 1];
        ranges[0] = (0, call.Count);
        for (int level = 0; level < depth; level++)
        {
            int mask = power >> (level + 1);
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

            // So far the members have exchanged whose distance is a multiple of 2 × mask.
            int CountRanks(int member)
            {
                int apart = 2 * mask, first = member % apart;
                return (power / apart) + ((Math.Max(0, folded - first) + apart - 1) / apart);
            }
        }

        for (int level = depth - 1; level >= 0; level--)
        {
            int partner = MemberAt(position ^ (power >> (level + 1)), folded);
            (long Low, long High) mine = ranges[level + 1], whole = ranges[level];
            bool keepsLow = (position & (power >> (level + 1))) == 0;
            (long Low, long High) theirs = keepsLow ? (mine.High, whole.High) : (whole.Low, mine.Low);
            links.Exchange(
                partner, call.Output + (mine.Low * size), (nint)((mine.High - mine.Low) * size),
                partner, call.Output + (theirs.Low * size), (nint)((theirs.High - theirs.Low) * size));
        }
    }

    private static int MemberAt(int position, int folded) => position < folded ? (position * 2) + 1 : position + folded;
}
