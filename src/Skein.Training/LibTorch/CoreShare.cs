using Skein.Core.Platform;
using Skein.Core.Platform.Linux;

namespace Skein.Training.LibTorch;

/// <summary>Computes the number of threads that a rank may use, so that the ranks of a host do not fight over its cores.</summary>
internal static class CoreShare
{
    private const string GroupFile = "/sys/fs/cgroup/cpuset.cpus.effective";
    private const string MachineFile = "/sys/devices/system/cpu/online";

    /// <summary>Returns this process's share of the physical cores where <paramref name="ranks"/> ranks run here, at least 1.</summary>
    internal static int Of(int ranks)
    {
        if (int.TryParse(Environment.GetEnvironmentVariable(PhysicalCores.ShareVariable), out int share) && share > 0) return share;
        int allowed = CpuList.ReadAllowed()?.Length ?? Environment.ProcessorCount;
        int all = CpuList.Read(GroupFile)?.Length ?? CpuList.Read(MachineFile)?.Length ?? allowed;
        return Of(ranks, allowed, all, Environment.ProcessorCount, PhysicalCores.Allowed);
    }

    /// <param name="ranks">The ranks of this host, 1 or more.</param>
    /// <param name="allowed">The logical processors that this process may run on.</param>
    /// <param name="all">The logical processors that all of the job's processes on this host may run on together.</param>
    /// <param name="usable">Those that this process can keep busy: <paramref name="allowed"/>, or less where a quota says so.</param>
    /// <param name="physical">The physical cores that <paramref name="allowed"/> belong to.</param>
    internal static int Of(int ranks, int allowed, int all, int usable, int physical)
    {
        // mpirun and srun bind a rank to cores of its own, or to a socket that it shares with its part of the ranks.
        double sharing = allowed < all ? Math.Max(1, Math.Round((double)ranks * allowed / all)) : ranks;
        double share = physical / sharing;
        // A quota, unlike a binding, is that of all ranks together.
        if (usable < allowed) share = Math.Min(share, (double)usable / ranks);
        return Math.Max(1, (int)share);
    }
}
