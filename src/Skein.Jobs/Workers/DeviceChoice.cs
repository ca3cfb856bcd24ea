using Skein.Training.LibTorch;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Finds the devices of <c>--device</c>.</summary>
internal static class DeviceChoice
{
    /// <summary>The advice when a GPU runs out of memory in training.</summary>
    public const string MemoryRemedy = "lower --batch-size, raise --gradient-accumulation, or use --precision bf16-mixed, "
        + "--activation-checkpointing or --strategy sharded";

    /// <summary>Returns the device of the worker with that rank among those of this machine.</summary>
    /// <exception cref="InvalidOperationException">There is none; the message gives the cause and the remedy.</exception>
    public static Device Find(string name, int localRank = 0)
    {
        if (name == "cpu") return CPU;
        if (CudaProblem.Find() is { } problem)
        {
            throw new InvalidOperationException($"--device cuda: {problem.Cause}; {problem.Remedy}, or use --device cpu");
        }

        int count = cuda.device_count();
        bool areItsOwn = Environment.GetEnvironmentVariable("SLURM_GPUS_PER_TASK") is not null;
        if (count == 1 && localRank == 1 && !areItsOwn && Environment.GetEnvironmentVariable("CUDA_VISIBLE_DEVICES") is null)
        {
            NoticeLog.Raise(NoticeCode.SharedGpu, "--device cuda: this machine has one GPU, so its workers share it");
        }

        return new Device(DeviceType.CUDA, IndexOf(localRank, count, areItsOwn));
    }

    /// <summary>Chooses among the GPUs that a worker sees. Under <c>srun --gpus-per-task</c>, each sees only its own, from 0.</summary>
    internal static int IndexOf(int localRank, int visible, bool areItsOwn) => areItsOwn || visible == 1 || localRank < visible
        ? localRank % visible
        : throw new InvalidOperationException(
            $"--device cuda: local rank {localRank} has no GPU, because this machine has only {visible}; use at most {visible} "
            + "workers per machine");
}
