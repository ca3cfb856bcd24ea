using System.Diagnostics;

namespace Skein.Cli.Bench;

/// <summary>
/// The time in which a cache line goes from one core to another and back. It says how far apart the cores are at the moment: a virtual
/// machine's move while it runs, and what ranks exchange over shared memory takes longer by as much.
/// </summary>
/// <remarks>
/// Cores that share a CPU cache exchange data faster. Compare two benchmark results only if their <c>core_round_trip_seconds</c> are
/// similar.
/// </remarks>
internal static class CoreRoundTrip
{
    private const int Rounds = 50;

    // On lines of their own, beyond what is fetched together.
    private const int Ball = 64;
    private const int Back = 128;

    // What takes longer is a thread that has waited for a core.
    private const double SlowestSeconds = 10e-6;

    private static readonly TimeSpan Usual = TimeSpan.FromMilliseconds(5);
    private static readonly TimeSpan Longest = TimeSpan.FromMilliseconds(100);

    /// <summary>Measures for about 5 ms on two threads; null where they do not get a core each.</summary>
    /// <returns>The seconds of one round, over the fastest fifty.</returns>
    public static double? Measure()
    {
        if (Environment.ProcessorCount < 2) return null;
        int[] lines = new int[Back + Ball];
        var other = new Thread(() =>
        {
            for (int seen = 0; seen >= 0;)
            {
                int now = Volatile.Read(ref lines[Ball]);
                if (now != seen) Volatile.Write(ref lines[Back], seen = now);
            }
        });
        other.Start();
        double best = double.MaxValue;
        int round = 0;
        for (long start = Stopwatch.GetTimestamp(); Stopwatch.GetElapsedTime(start) < (best < SlowestSeconds ? Usual : Longest);)
        {
            long before = Stopwatch.GetTimestamp();
            for (int end = round + Rounds; round < end;)
            {
                Volatile.Write(ref lines[Ball], ++round);
                while (Volatile.Read(ref lines[Back]) != round) { }
            }

            best = Math.Min(best, Stopwatch.GetElapsedTime(before).TotalSeconds / Rounds);
        }

        Volatile.Write(ref lines[Ball], -1);
        other.Join();
        return best < SlowestSeconds ? best : null;
    }
}
