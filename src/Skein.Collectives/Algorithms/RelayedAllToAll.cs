using System.Numerics;

namespace Skein.Collectives.Algorithms;

/// <summary>
/// All-to-all in two hops, so that each of N ranks connects to about 2√N peers instead of all, and sends up to twice the bytes. A "part" is
/// the data from one rank to another, and its "distance" is (receiver - sender) mod N. The distance is written with two digits in a radix
/// near √N. The first hop moves each part by its low digit, and the second by its high digit (Bruck et al. 1997).
/// </summary>
/// <remarks>
/// With 100 ranks, for example, the radix is 16. A part with the distance 37 = 2 × 16 + 5 first moves 5 ranks ahead, to its relay, and then
/// 32 more. All ranks move their parts alike, so a rank always holds exactly one part of each distance. All spans of parts and lengths are
/// therefore indexed by distance.
/// <para>
/// Two steps carry the lengths, and two the parts. The workspace is about three times the input. The gradient codecs that use an all-to-all
/// (<c>int8</c>, <c>qsgd</c>, <c>signsgd</c> and custom ones) send up to 50% more when it is relayed.
/// </para>
/// </remarks>
internal static unsafe class RelayedAllToAll
{
    private const int MaxDirectRanks = 64;

    /// <summary>Runs the all-to-all: sends the parts' lengths, moves the parts in two hops, and copies them to the output.</summary>
    public static void Run(Links links, CollectiveCall call)
    {
        int n = links.WorldSize, radix = ChooseRadix(n);
        // Connect to the receivers of both hops.
        Span<int> peers = stackalloc int[2 * radix];
        for (int digit = 0; digit < radix; digit++)
        {
            peers[digit] = (links.Rank + digit) % n;
            peers[radix + digit] = digit * radix < n ? (links.Rank + (digit * radix)) % n : -1;
        }

        links.Prepare(peers);
        Span<Part> parts = stackalloc Part[n];
        byte* input = call.Input;
        for (int to = 0; to < n; to++)
        {
            long bytes = call.SendCounts[to] * call.ElementSize;
            parts[(to + n - links.Rank) % n] = new Part(input, bytes);
            input += bytes;
        }

        // A relay knows nothing of the parts that pass through it, so their lengths travel ahead.
        Span<long> relayed = stackalloc long[n], received = stackalloc long[n];
        AnnounceLengths(links, parts, relayed, received);
        CheckLengths(links, call, relayed, received);

        // The workspace holds the send buffer of both hops, the arrivals of the first hop, and the arrivals of the second.
        long relayedBytes = Sum(relayed);
        long packedBytes = Math.Max(input - call.Input, relayedBytes);
        byte* packed = links.Workspace((nint)(packedBytes + relayedBytes + Sum(received)));
        Hop(links, parts, stride: 1, relayed, packed, packed + packedBytes);
        Hop(links, parts, stride: radix, received, packed, packed + packedBytes + relayedBytes);

        // Every part has reached its receiver. Write the parts in the order of their senders.
        byte* output = call.Output;
        for (int from = 0; from < n; from++)
        {
            Part part = parts[(links.Rank + n - from) % n];
            BasicCollectives.Copy(output, part.Bytes, (nint)part.Length);
            output += call.ReceiveCounts[from] * call.ElementSize;
        }
    }

    /// <summary>
    /// Returns whether a group relays its all-to-all. Only sockets cost a file descriptor for each peer; shared memory and MPI do not.
    /// </summary>
    public static bool IsUsedBy(Links links) => links.UsesSockets && links.WorldSize > MaxDirectRanks;

    /// <summary>Returns the number of parts that a rank sends in both hops together.</summary>
    public static int CountSentParts(int ranks)
    {
        int radix = ChooseRadix(ranks);
        // A part stays in the first hop if its low digit is 0 ("rows" parts), and in the second if its high digit is 0 ("radix" parts).
        int rows = (ranks + radix - 1) / radix;
        return (ranks - rows) + (ranks - radix);
    }

    // With a power of two, the peers include those of the barrier and the all-gather.
    private static int ChooseRadix(int ranks) => (int)BitOperations.RoundUpToPowerOf2((uint)Math.Ceiling(Math.Sqrt(ranks)));

    /// <summary>
    /// Sends the parts' lengths along both hops. It fills <paramref name="relayed"/> with the lengths of the parts that this rank will hold
    /// after the first hop, and <paramref name="received"/> with those after the second.
    /// </summary>
    private static void AnnounceLengths(Links links, ReadOnlySpan<Part> parts, Span<long> relayed, Span<long> received)
    {
        int n = parts.Length;
        // The workspace holds four arrays of n lengths: the local ones, the send buffer, and the arrivals of each hop.
        var lengths = (long*)links.Workspace(4 * n * sizeof(long));
        var packed = (byte*)(lengths + n);
        Span<Part> lengthParts = stackalloc Part[n];
        for (int distance = 0; distance < n; distance++)
        {
            lengths[distance] = parts[distance].Length;
            lengthParts[distance] = new Part((byte*)(lengths + distance), sizeof(long));
        }

        Span<long> sizes = stackalloc long[n];
        sizes.Fill(sizeof(long));
        Hop(links, lengthParts, stride: 1, sizes, packed, (byte*)(lengths + (2 * n)));
        for (int distance = 0; distance < n; distance++) relayed[distance] = *(long*)lengthParts[distance].Bytes;
        Hop(links, lengthParts, stride: ChooseRadix(n), sizes, packed, (byte*)(lengths + (3 * n)));
        for (int distance = 0; distance < n; distance++) received[distance] = *(long*)lengthParts[distance].Bytes;
    }

    /// <summary>Validates the announced lengths, before any memory is allocated for them.</summary>
    private static void CheckLengths(Links links, CollectiveCall call, ReadOnlySpan<long> relayed, ReadOnlySpan<long> received)
    {
        int n = links.WorldSize, radix = ChooseRadix(n);
        for (int distance = 0; distance < n; distance++)
        {
            if (relayed[distance] < 0 || relayed[distance] > (long)int.MaxValue * call.ElementSize)
            {
                int neighbour = (links.Rank + n - (distance % radix)) % n;
                throw new PeerUnreachable(neighbour, $"it announced a part of {relayed[distance]:N0} bytes");
            }

            int from = (links.Rank + n - distance) % n;
            long capacity = call.ReceiveCounts[from] * call.ElementSize;
            long min = call.Layout == CollectiveCall.LimitedCounts ? 0 : capacity;
            if (received[distance] < min || received[distance] > capacity)
            {
                throw links.DescribeMismatch(from, call.ReceiveCounts[from], received[distance] / call.ElementSize);
            }
        }
    }

    /// <summary>Forwards each part by one digit of its distance, and replaces it by the arriving part of the same distance.</summary>
    /// <param name="links">This rank's connections to its peers.</param>
    /// <param name="parts">The parts that this rank holds. Those whose digit is 0 stay.</param>
    /// <param name="stride">The place value of the digit: 1 or the radix.</param>
    /// <param name="lengths">The lengths of the parts after the hop.</param>
    /// <param name="packed">The send buffer, in which the parts for each peer are packed into one message.</param>
    /// <param name="arrived">The receive buffer.</param>
    private static void Hop(Links links, Span<Part> parts, int stride, ReadOnlySpan<long> lengths, byte* packed, byte* arrived)
    {
        int n = parts.Length, radix = ChooseRadix(n);
        int peers = Math.Min(radix - 1, (n - 1) / stride);
        Span<Links.Stream> outgoing = stackalloc Links.Stream[peers], arriving = stackalloc Links.Stream[peers];
        for (int digit = 1; digit <= peers; digit++)
        {
            byte* firstPacked = packed, firstArrived = arrived;
            for (int distance = 0; distance < n; distance++)
            {
                if (distance / stride % radix != digit) continue;
                BasicCollectives.Copy(packed, parts[distance].Bytes, (nint)parts[distance].Length);
                packed += parts[distance].Length;
                parts[distance] = new Part(arrived, lengths[distance]);
                arrived += lengths[distance];
            }

            int to = (links.Rank + (digit * stride)) % n, from = (links.Rank + n - (digit * stride)) % n;
            outgoing[digit - 1] = new Links.Stream(to, firstPacked, (nint)(packed - firstPacked));
            arriving[digit - 1] = new Links.Stream(from, firstArrived, (nint)(arrived - firstArrived));
        }

        links.ExchangeAll(outgoing, arriving);
    }

    private static long Sum(ReadOnlySpan<long> lengths)
    {
        long sum = 0;
        foreach (long length in lengths) sum += length;
        return sum;
    }

    private readonly struct Part(byte* bytes, long length)
    {
        public readonly byte* Bytes = bytes;
        public readonly long Length = length;
    }
}
