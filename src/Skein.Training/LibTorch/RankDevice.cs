using Skein.Collectives.Rendezvous;
using Skein.Core.Notices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Chooses the device of the rank that this process runs. Thread-safe.</summary>
/// <remarks>
/// A checkpoint that was saved on a GPU also loads on a CPU, and vice versa.
/// </remarks>
public static class RankDevice
{
    /// <summary>Whether Slurm shows each task only its own GPUs, as under <c>srun --gpus-per-task</c>.</summary>
    internal static bool IsIsolated => HasOwnGpus(Environment.GetEnvironmentVariable);

    /// <summary>Whether ranks beyond the last GPU start again at the first, as the few steps of a check may.</summary>
    internal static bool MayShare { get; set; }

    /// <summary>The number of this process's GPU among the visible ones, of which there must be at least one.</summary>
    internal static int GpuIndex => ChooseIndex(CudaProblem.CountGpus(), Environment.GetEnvironmentVariable);

    /// <summary>The number of workers that use this process's GPU, including itself.</summary>
    internal static int WorkersOnGpu => CountWorkersOnGpu(CudaProblem.CountGpus(), Environment.GetEnvironmentVariable);

    /// <summary>
    /// Returns the GPU of the local rank that the launcher gave this process, or its only visible GPU, and checks that kernels run there.
    /// Unlike <see cref="Collectives.ProcessGroup.LocalRank"/>, the result stays the same when an elastic job renumbers its ranks.
    /// </summary>
    /// <param name="type"><see cref="DeviceType.CUDA"/>, or <see cref="DeviceType.CPU"/> to get the CPU.</param>
    /// <exception cref="InvalidOperationException">The rank has no usable GPU; the message gives the cause and the remedy.</exception>
    /// <exception cref="ArgumentOutOfRangeException">The type is neither of the two.</exception>
    public static Device Choose(DeviceType type = DeviceType.CUDA)
    {
        if (type == DeviceType.CPU) return CPU;
        if (type != DeviceType.CUDA) throw new ArgumentOutOfRangeException(nameof(type), type, "Skein trains on CPU or CUDA devices");
        CudaProblem? problem = CudaProblem.Find() ?? CudaProblem.Probe(GpuIndex);
        if (problem is not null) throw new InvalidOperationException($"{problem.Cause}; {problem.Remedy}");
        WarnIfShared(Environment.GetEnvironmentVariable);
        return new Device(DeviceType.CUDA, GpuIndex);
    }

    /// <summary>Chooses among the visible GPUs by a launcher's environment variables.</summary>
    internal static int ChooseIndex(int visible, Func<string, string?> variable)
    {
        int localRank = ReadLocalRank(variable);
        if (localRank < visible || visible == 1 || MayShare || HasOwnGpus(variable)) return localRank % visible;
        throw new InvalidOperationException(
            $"local rank {localRank} has no GPU, because this machine has only {visible}; use at most {visible} workers per machine");
    }

    /// <summary>Counts the workers on the fullest GPU by a launcher's environment variables.</summary>
    internal static int CountWorkersOnGpu(int visible, Func<string, string?> variable)
    {
        bool isShared = (visible == 1 || (MayShare && visible > 1)) && !HasOwnGpus(variable) && LauncherEnvironment.HasRank(variable);
        return isShared ? (LauncherEnvironment.Read(variable).LocalWorldSize + visible - 1) / visible : 1;
    }

    private static void WarnIfShared(Func<string, string?> variable)
    {
        bool seesWholeMachine = !HasOwnGpus(variable) && variable("CUDA_VISIBLE_DEVICES") is null;
        if (seesWholeMachine && CudaProblem.CountGpus() == 1 && ReadLocalRank(variable) == 1)
        {
            NoticeLog.Raise(NoticeCode.SharedGpu, "this machine has one GPU, so its workers share it");
        }
    }

    private static bool HasOwnGpus(Func<string, string?> variable) => variable("SLURM_GPUS_PER_TASK") is not null;

    private static int ReadLocalRank(Func<string, string?> variable) =>
        LauncherEnvironment.HasRank(variable) ? LauncherEnvironment.Read(variable).LocalRank : 0;
}
