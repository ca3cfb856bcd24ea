using Skein.Core.Platform;

namespace Skein.Training.Backends.Nccl;

/// <summary>The remedies for NCCL's hangs and errors.</summary>
internal static class NcclAdvice
{
    public const string ForTimeout = "see their logs, or raise SKEIN_TIMEOUT_SECONDS";

    // The ranks have just met over Skein's own connections in these two cases, so none of them is merely late.
    public const string ForHungStart = "set NCCL_SOCKET_IFNAME to an interface on which the ranks reach each other's ports, or use the "
        + "host backend";

    public const string ForHungSelfTest = "the self-test hangs, as it does when peer access between GPUs is broken: set "
        + "NCCL_P2P_DISABLE=1 or turn off PCI ACS, check NCCL_SOCKET_IFNAME between hosts, or use the host backend";

    /// <param name="error">NCCL's message.</param>
    /// <param name="isIsolated">Whether Slurm hides the other ranks' GPUs.</param>
    public static string ForError(string error, bool isIsolated)
    {
        const string Otherwise = "set NCCL_DEBUG=WARN for details, or use the host backend";
        const string Shared = SharedSegment.LinuxFolder;
        if (error.Contains(Shared, StringComparison.Ordinal)) return $"give {Shared} at least 1 GB (Docker's --shm-size), {Otherwise}";
        if (error.Contains("out of memory", StringComparison.Ordinal)) return $"use a smaller batch to leave NCCL GPU memory, {Otherwise}";
        if (isIsolated) return $"replace Slurm's --gpus-per-task, which hides the peers' GPUs from NCCL, by --gpus-per-node, {Otherwise}";
        if (error.Contains("invalid usage", StringComparison.Ordinal)) return $"give each rank its own GPU, {Otherwise}";
        return $"check the other ranks' logs and NCCL_SOCKET_IFNAME, {Otherwise}";
    }
}
