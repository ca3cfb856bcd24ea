using System.Net;
using Skein.Collectives;
using Skein.Core.Platform;
using Skein.Training;

namespace Skein.Jobs;

/// <summary>Lowers the defaults of <see cref="GpuSettings"/> to what the GPUs of all workers can do.</summary>
internal static class GpuAgreement
{
    private const string FailedCheck = "NCCL has failed its check";
    private const string InterfaceVariable = "NCCL_SOCKET_IFNAME";

    /// <summary>Returns the job with a precision that all ranks share, and gives the group its backend. Collective.</summary>
    /// <param name="job">This rank's job.</param>
    /// <param name="place">Its rendezvous.</param>
    /// <param name="group">The ranks of this generation; null if the strategy has no group.</param>
    /// <param name="hasTrained">Whether this rank has taken part in an earlier generation.</param>
    public static PreparedJob Agree(PreparedJob job, ProcessGroupOptions place, ProcessGroup? group, bool hasTrained)
    {
        if (job.Network is null) return job;
        string? earlier = hasTrained ? job.Precision : PrecisionSettings.FindResumed(job);
        bool isOnGpu = job.Device != "cpu";
        // An elastic job's backend follows its number of workers.
        if (isOnGpu) job = GpuSettings.Choose(job);
        GpuLimits limits = FindLimits(job, place, group?.Rank ?? place.Rank);
        // Another host may have another --device.
        bool mayMeetGpus = isOnGpu || place.Elastic is not null || place.LocalWorldSize < place.WorldSize;
        if (mayMeetGpus && group is { WorldSize: > 1 }) limits = Combine(group.GatherObjects(limits));
        if (isOnGpu)
        {
            bool triesNccl = limits.WhyNotNccl is null && group is { WorldSize: > 1, Backend: CollectiveBackend.Host };
            if (triesNccl) KeepNcclOnLoopback(place);
            if (triesNccl && !TryEnableNccl(job, group!)) limits = limits with { WhyNotNccl = FailedCheck };
            job = JobResolver.Replan(GpuSettings.Choose(job with { GpuLimits = limits }));
        }

        if ((group?.Rank ?? place.Rank) == 0) PrecisionSettings.ReportChange(job, earlier);
        return job;
    }

    private static GpuLimits FindLimits(PreparedJob job, ProcessGroupOptions place, int rank)
    {
        GpuCard? card = DeviceChoice.FindCard(job.Device);
        string? whyNotBFloat16 = job.GpuLimits.WhyNotBFloat16 ?? PrecisionSettings.FindWorkerObstacle(job, card, rank);
        string? whyNotNccl = job.GpuLimits.WhyNotNccl ?? BackendSettings.FindWorkerObstacle(job, place, rank);
        return new(whyNotBFloat16, whyNotNccl, card);
    }

    private static GpuLimits Combine(GpuLimits[] ranks) => new(
        ranks.Select(static rank => rank.WhyNotBFloat16).OfType<string>().FirstOrDefault(),
        ranks.Select(static rank => rank.WhyNotNccl).OfType<string>().FirstOrDefault(),
        ranks.Select(static rank => rank.OldestCard).MinBy(static card => card?.Capability));

    // NCCL authenticates nobody, and would listen on the network. No other host can join a job that meets on loopback.
    private static void KeepNcclOnLoopback(ProcessGroupOptions place)
    {
        bool isLoopback = IPAddress.TryParse(place.MasterAddress, out IPAddress? address)
            ? IPAddress.IsLoopback(address)
            : place.MasterAddress == "localhost";
        if (!isLoopback || Environment.GetEnvironmentVariable(InterfaceVariable) is { Length: > 0 }) return;
        SystemProcesses.Current.SetNativeVariable(InterfaceVariable, "lo");
    }

    private static bool TryEnableNccl(PreparedJob job, ProcessGroup group)
    {
        // Messages connect pairs of ranks, which replicas never need.
        bool dividesState = job.Strategy.Traits.ShardsState;
        TensorCallKind[] kinds = [TensorCallKind.AllReduce, TensorCallKind.AllGather];
        if (dividesState) kinds = [.. kinds, TensorCallKind.ReduceScatter, TensorCallKind.AllToAll, TensorCallKind.Send];
        string? problem = new NcclTrial(group, DeviceChoice.Find(job.Device), kinds).EnableIfPassing();
        if (problem is not null && group.Rank == 0)
        {
            NoticeLog.Raise(NoticeCode.UnusedNccl, $"{FailedCheck}, so the GPUs exchange their tensors through host memory: {problem}");
        }

        return problem is null;
    }
}
