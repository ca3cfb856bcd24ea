using Skein.Collectives;

namespace Skein.Training;

/// <summary>
/// The process groups over which the buckets travel in turn. A ring waits for every rank at every hop: for the network's delay, and for a
/// core that the backward pass uses. With several buckets under way, these waits overlap. A bucket's sum is the same on any lane.
/// </summary>
internal sealed class BucketLanes : IDisposable
{
    private const int Max = 4;

    private readonly (ProcessGroup Group, SerialScheduler InOrder)[] lanes;
    private readonly int buckets;

    private BucketLanes(ProcessGroup[] groups, int buckets)
    {
        lanes = Array.ConvertAll(groups, static group => (group, new SerialScheduler($"skein codec {group.Name}")));
        this.buckets = buckets;
    }

    public bool AreSeveral => lanes.Length > 1;

    /// <summary>Returns a bucket's group, and a scheduler that keeps that group's calls in order.</summary>
    /// <remarks>The last bucket has the caller's own group, so that a rank with another call there gets a mismatch at once.</remarks>
    public (ProcessGroup Group, TaskScheduler InOrder) this[int bucket] => lanes[(buckets - 1 - bucket) % lanes.Length];

    /// <summary>Opens lanes for so many buckets if they wait for a TCP network, and otherwise uses the group alone. Collective.</summary>
    public static BucketLanes Open(ProcessGroup group, int buckets, bool mayOverlap)
    {
        // NCCL has channels of its own, and MPI is not known to be thread-safe.
        bool usesTcp = group is { UsesNetwork: true, Backend: not CollectiveBackend.Nccl, TransportName: not "mpi" };
        int count = mayOverlap && usesTcp ? Math.Clamp(buckets, 1, Max) : 1;
        return new(group.OpenLanesAsync(count).Block(), buckets);
    }

    /// <summary>Returns the most buckets that follow each other on one lane.</summary>
    public static int CountTurns(int buckets) => (buckets + Max - 1) / Max;

    /// <summary>Ends the schedulers' threads. The groups belong to the caller's group.</summary>
    public void Dispose()
    {
        foreach ((_, SerialScheduler scheduler) in lanes) scheduler.Dispose();
    }
}
