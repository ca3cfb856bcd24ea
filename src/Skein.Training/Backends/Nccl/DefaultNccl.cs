using System.Net;
using Skein.Core.Notices;
using Skein.Core.Platform;
using static TorchSharp.torch;

namespace Skein.Training.Backends.Nccl;

/// <summary>Gives NCCL to a job on several GPUs that has not chosen a backend, wherever it is suitable and passes its check.</summary>
internal static class DefaultNccl
{
    public const string FailedCheck = "NCCL has failed its check";

    private const string InterfaceVariable = "NCCL_SOCKET_IFNAME";

    /// <summary>Returns the reason why this rank's system or network settings rule out NCCL; null if there is none.</summary>
    public static string? FindObstacle(ProcessGroupOptions place)
    {
        if (HostSystem.Refusal("NCCL", "this worker runs on another system") is { } refusal) return refusal;
        if (RankDevice.WorkersOnGpu > 1) return "the workers share a GPU";
        bool tunesHostTraffic = place is not { Transport: TransportKind.Auto, Algorithm: AllReduceAlgorithm.Auto, Emulation: null };
        if (tunesHostTraffic) return "NCCL would bypass the given transport, algorithm or emulated link";
        bool limitsListeners = place.LocalWorldSize < place.WorldSize && Array.Exists(["SKEIN_PORTS", "SKEIN_ADVERTISE"], IsSet);
        return limitsListeners ? "NCCL would ignore --ports and --advertise" : null;
    }

    /// <summary>Makes NCCL the group's backend if it passes its check on all ranks, and otherwise says why not. Collective.</summary>
    public static bool TryEnable(ProcessGroup group, ProcessGroupOptions place, Device device, bool shardsState)
    {
        KeepOnLoopback(place);
        // Messages connect pairs of ranks, which replicas never need.
        TensorCallKind[] kinds = [TensorCallKind.AllReduce, TensorCallKind.AllGather];
        if (shardsState) kinds = [.. kinds, TensorCallKind.ReduceScatter, TensorCallKind.AllToAll, TensorCallKind.Send];
        string? problem = new NcclTrial(group, device, kinds).EnableIfPassing();
        if (problem is not null && group.Rank == 0)
        {
            NoticeLog.Raise(NoticeCode.UnusedNccl, $"{FailedCheck}, so the GPUs exchange their tensors through host memory: {problem}");
        }

        return problem is null;
    }

    // NCCL authenticates nobody, and would listen on the network. No other host can join a job that meets on loopback.
    private static void KeepOnLoopback(ProcessGroupOptions place)
    {
        bool isLoopback = IPAddress.TryParse(place.MasterAddress, out IPAddress? address)
            ? IPAddress.IsLoopback(address)
            : place.MasterAddress == "localhost";
        if (isLoopback && !IsSet(InterfaceVariable)) SystemProcesses.Current.SetNativeVariable(InterfaceVariable, "lo");
    }

    private static bool IsSet(string variable) => Environment.GetEnvironmentVariable(variable) is { Length: > 0 };
}
