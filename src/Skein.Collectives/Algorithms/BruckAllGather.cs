using Skein.Collectives.Transports;

namespace Skein.Collectives.Algorithms;

/// <summary>
/// All-gather in log2 N steps, rounded up, each of which doubles a rank's parts (Bruck et al. 1997, "Efficient algorithms for all-to-all
/// communications in multiport message-passing systems"). It sends as many parts as the ring, and their lengths may differ.
/// </summary>
internal static unsafe class BruckAllGather
{
    public static void Run(Links links, CollectiveCall call)
    {
        int n = links.WorldSize, rank = links.Rank;
        nint total = MeasureParts(call, n - 1, n);

        // The parts are rotated so that this rank's comes last. Every message is then one range of the workspace.
        byte* rotated = links.Workspace(total);
        byte* end = rotated + total;
        byte* filled = end - MeasureParts(call, rank, 1);
        Rounds.Copy(filled, call.Input, (nint)(end - filled));

        // The first step has the ring's neighbours, so ranks that disagree on the algorithm still see each other's signatures.
        for (int distance = 1; distance < n; distance *= 2)
        {
            int parts = Math.Min(distance, n - distance);
            int from = (rank + n - distance) % n;
            nint sent = MeasureParts(call, rank, parts);
            nint received = MeasureParts(call, from, parts);
            filled -= received;
            links.Exchange((rank + distance) % n, end - sent, sent, from, filled, received);
        }

        nint upToLocal = MeasureParts(call, rank, rank + 1);
        Rounds.Copy(call.Output, end - upToLocal, upToLocal);
        Rounds.Copy(call.Output + upToLocal, rotated, total - upToLocal);
    }

    /// <summary>Returns the bytes of so many consecutive parts that end with a rank's. The last rank precedes rank 0.</summary>
    private static nint MeasureParts(CollectiveCall call, int last, int parts)
    {
        long[] counts = call.SendCounts;
        long elements = 0;
        for (int back = 0; back < parts; back++) elements += counts[(last + counts.Length - back) % counts.Length];
        return (nint)(elements * call.ElementSize);
    }
}
