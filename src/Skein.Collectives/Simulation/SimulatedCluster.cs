using Skein.Core.Memory;

namespace Skein.Collectives.Simulation;

/// <summary>
/// Simulates a cluster of up to 1,024 ranks in this process, running the real collective algorithms over modelled links in virtual time.
/// Deterministic, immutable and thread-safe.
/// </summary>
/// <remarks>
/// It models transfer times and the waits that they cause, but not the CPU time of reductions or contention for cores.
/// <para>It does not model the <c>direct</c> algorithm of shared memory.</para>
/// </remarks>
internal sealed class SimulatedCluster
{
    /// <summary>The most ranks that can be simulated: each takes a thread.</summary>
    public const int MostRanks = 1024;

    // Of addresses, in which the algorithms find their way.
    private const long LargestBuffer = 1L << 31;

    private readonly int[] all;
    private readonly int[][] places;
    private readonly int[] hostOf;

    /// <summary>Creates a cluster whose ranks are assigned to hosts in consecutive blocks.</summary>
    /// <param name="ranks">From 1 to <see cref="MostRanks"/>.</param>
    /// <param name="hosts">From 1 to the number of ranks; where they do not divide, the first have one rank more.</param>
    public SimulatedCluster(int ranks, int hosts)
    {
        if (ranks is < 1 or > MostRanks)
        {
            throw new ArgumentException($"cannot simulate {ranks} ranks: the number must be from 1 to {MostRanks}");
        }

        if (hosts < 1 || hosts > ranks)
        {
            throw new ArgumentException($"cannot place {ranks} ranks on {hosts} hosts: the number of hosts must be from 1 to {ranks}");
        }

        (Ranks, Hosts) = (ranks, hosts);
        all = [.. Enumerable.Range(0, ranks)];
        places = [.. Enumerable.Range(0, hosts).Select(host =>
            Enumerable.Range((int)EvenParts.Start(ranks, hosts, host), (int)EvenParts.Length(ranks, hosts, host)).ToArray())];
        hostOf = [.. places.SelectMany(static (members, host) => members.Select(_ => host))];
    }

    /// <summary>The number of ranks.</summary>
    public int Ranks { get; }

    /// <summary>The number of hosts.</summary>
    public int Hosts { get; }

    /// <summary>The full-duplex bandwidth of each host, in bytes per second. Default: 25 Gbit/s.</summary>
    public double BytesPerSecond { get; init; } = 25e9 / 8;

    /// <summary>The one-way latency between hosts, including per-message overhead at both ends. Default: 10 µs.</summary>
    public TimeSpan Latency { get; init; } = TimeSpan.FromMicroseconds(10);

    /// <summary>The bandwidth of each rank within its host, in bytes per second. Default: 10 GB/s.</summary>
    public double LocalBytesPerSecond { get; init; } = 10e9;

    /// <summary>The one-way latency between ranks on the same host. Default: 1 µs.</summary>
    public TimeSpan LocalLatency { get; init; } = TimeSpan.FromMicroseconds(1);

    /// <summary>
    /// The packet loss rate between hosts, from 0 (the default) to 0.5. Lost packets are resent after a round trip, and throughput is
    /// limited as for TCP (Mathis et al. 1997, "The macroscopic behavior of the TCP congestion avoidance algorithm", equation 3).
    /// </summary>
    /// <exception cref="ArgumentException">The value is out of range.</exception>
    public double Loss
    {
        get;
        init => field = value is >= 0 and <= 0.5
            ? value
            : throw new ArgumentException($"cannot simulate a packet loss rate of {value}: it must be from 0 to 0.5");
    }

    /// <summary>A slow rank and its compute slowdown factor, 1 or more; ignored if the cluster has no such rank. Default null.</summary>
    public (int Rank, double Factor)? Straggler { get; init; }

    /// <summary>Returns how long an all-reduce takes.</summary>
    /// <param name="bytes">The length of each rank's buffer, 0 or more; counted in whole floats.</param>
    /// <param name="algorithm">The algorithm; <c>auto</c> chooses by the cluster's size, and <c>direct</c> cannot be simulated.</param>
    public SimulatedRun AllReduce(long bytes, AllReduceAlgorithm algorithm = AllReduceAlgorithm.Auto) =>
        Run([(0, bytes)], computing: 0, algorithm);

    /// <summary>Simulates one data-parallel step in which gradient averaging overlaps with the backward pass.</summary>
    /// <param name="computing">How long a rank computes for the step, of which the backward pass takes two thirds.</param>
    /// <param name="gradientBytes">The length of all gradients together, 0 or more.</param>
    /// <param name="bucketBytes">The gradient bucket size in bytes, 1 or more.</param>
    /// <param name="algorithm">The algorithm; <c>auto</c> chooses by the cluster's size, and <c>direct</c> cannot be simulated.</param>
    public SimulatedRun DataParallelStep(
        TimeSpan computing, long gradientBytes, long bucketBytes, AllReduceAlgorithm algorithm = AllReduceAlgorithm.Auto)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(gradientBytes);
        ArgumentOutOfRangeException.ThrowIfLessThan(bucketBytes, 1);
        double seconds = computing.TotalSeconds, forward = seconds / 3;
        var buckets = new List<(double, long)>();
        for (long end = 0; end < gradientBytes;)
        {
            long length = Math.Min(bucketBytes, gradientBytes - end);
            end += length;
            // Gradients come evenly over the backward pass.
            buckets.Add((forward + ((seconds - forward) * end / gradientBytes), length));
        }

        return Run(buckets, seconds, algorithm);
    }

    internal int HostOf(int rank) => hostOf[rank];

    private double SlownessOf(int rank) => Straggler is var (slow, factor) && slow == rank ? factor : 1;

    /// <summary>Lets all ranks do calls, each not before its time, and compute beside them.</summary>
    private unsafe SimulatedRun Run(IReadOnlyList<(double Ready, long Bytes)> calls, double computing, AllReduceAlgorithm algorithm)
    {
        long longest = calls.Select(static call => call.Bytes).DefaultIfEmpty().Max();
        if (longest is < 0 or > LargestBuffer)
        {
            throw new ArgumentException($"cannot simulate a buffer of {longest:N0} bytes: the size must be from 0 to {LargestBuffer:N0}");
        }

        if (algorithm == AllReduceAlgorithm.Direct)
        {
            throw new ArgumentException(
                "the direct algorithm uses shared memory, so it cannot run on a simulated network: choose another algorithm");
        }

        var time = new VirtualTime(Ranks);
        var network = new SimulatedNetwork(this, time);
        long sent = 0;
        // Addresses alone: nobody reads or writes there.
        byte* buffer = NativePages.Reserve((nint)longest);
        try
        {
            if (Ranks > 1) time.Run(Live);
        }
        finally
        {
            NativeMemory.AlignedFree(buffer);
        }

        double end = Enumerable.Range(0, Ranks).Max(rank => Math.Max(time[rank], computing * SlownessOf(rank)));
        return new SimulatedRun(end, sent, network.Bytes);

        void Live(int rank)
        {
            using var transport = new SimulatedTransport(network, rank, Ranks);
            using var links = new Links(transport, new SimulatedTransport.Patiently(), all, Timeout.InfiniteTimeSpan);
            var layout = new Algorithms.HostLayout(places, rank);
            layout.Ring.RoundTripSeconds = 2 * (Hosts > 1 ? Latency : LocalLatency).TotalSeconds;
            var choice = new Algorithms.AlgorithmChoice(new() { Algorithm = algorithm }, layout, sharesMemory: false, calibrated: null);
            foreach ((int number, (double usual, long bytes)) in calls.Index())
            {
                double ready = usual * SlownessOf(rank);
                while (time[rank] < ready) time.Rest(rank, ready);
                var call = new CollectiveCall();
                call.Reset(CollectiveCode.AllReduce, ElementType.Float32);
                call.Output = buffer;
                call.Count = bytes / sizeof(float);
                choice.ChooseAllReduce(call);
                links.Begin(CallSignature.Of(0, number, call));
                Algorithms.AllReduce.Run(links, call, all, places, layout);
            }

            sent = Math.Max(sent, links.BytesSent);
        }
    }
}
