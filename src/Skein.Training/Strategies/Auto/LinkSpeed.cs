using System.Diagnostics;

namespace Skein.Training.Strategies.Auto;

/// <summary>The measured latency and bandwidth of the network between the ranks of a group.</summary>
/// <param name="Latency">The seconds that an all-to-all of one byte per peer takes.</param>
/// <param name="BytesPerSecond">The rate at which one rank sends while all ranks are sending.</param>
internal sealed record LinkSpeed(double Latency, double BytesPerSecond)
{
    private const int ShortMessages = 20, FirstBytes = 256 << 10, MaxBytes = 16 << 20;

    // Shorter transfers would mostly measure the bursts that switches and rate limits allow.
    private const double MinTransferSeconds = 0.02;

    /// <summary>A rough estimate of the seconds that <see cref="Measure"/> takes on this link.</summary>
    public double MeasurementSeconds => (2 * ShortMessages * Latency) + (4 * Math.Max(MinTransferSeconds, FirstBytes / BytesPerSecond));

    /// <summary>Returns whether any rank of a group communicates over a network. Collective.</summary>
    public static bool HasNetwork(ProcessGroup group) => !ValueCollectives.AllTrue(group, !group.UsesNetwork);

    /// <summary>Measures the network of two or more ranks, in a fraction of a second. All ranks get the same result. Collective.</summary>
    public static LinkSpeed Measure(ProcessGroup group)
    {
        // The first exchanges open the connections, and are not counted.
        TimeAllToAll(group, bytesPerPeer: 1, repeats: 2);
        double latency = TimeAllToAll(group, bytesPerPeer: 1, ShortMessages);
        double minSeconds = Math.Max(MinTransferSeconds, 2 * latency);
        // The messages grow until a transfer lasts long enough to measure.
        for (int bytes = FirstBytes; ; bytes *= 4)
        {
            int bytesPerPeer = bytes / group.WorldSize;
            double seconds = TimeAllToAll(group, bytesPerPeer, repeats: 1) - latency;
            // A second measurement keeps one pause of a busy host from being mistaken for a slow link.
            if (seconds >= minSeconds) seconds = Math.Min(seconds, TimeAllToAll(group, bytesPerPeer, repeats: 1) - latency);
            if (seconds < minSeconds && bytes < MaxBytes) continue;
            double bytesSent = (double)bytesPerPeer * (group.WorldSize - 1);
            return new(latency, bytesSent / Math.Max(seconds, 1e-6));
        }
    }

    // Returns the mean seconds of one all-to-all on the slowest rank.
    private static double TimeAllToAll(ProcessGroup group, int bytesPerPeer, int repeats)
    {
        var sent = new byte[bytesPerPeer * group.WorldSize];
        var received = new byte[sent.Length];
        long start = Stopwatch.GetTimestamp();
        for (int repeat = 0; repeat < repeats; repeat++) group.AllToAll<byte>(sent, received);
        double seconds = Stopwatch.GetElapsedTime(start).TotalSeconds / repeats;
        return ValueCollectives.AllReduce(group, seconds, ReduceOperation.Max);
    }
}
