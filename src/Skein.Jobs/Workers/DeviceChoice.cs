using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Finds the devices of <c>--device</c>.</summary>
internal static class DeviceChoice
{
    /// <summary>Returns the device of the worker with that rank among those of this machine.</summary>
    /// <exception cref="InvalidOperationException">There is none; says what it takes.</exception>
    public static Device Find(string name, int localRank)
    {
        if (name == "cpu") return CPU;
        int count = cuda.is_available() ? cuda.device_count() : 0;
        return localRank < count
            ? new Device(DeviceType.CUDA, localRank)
            : throw new InvalidOperationException(
                count == 0
                    ? "--device cuda: LibTorch found no GPU; install the NVIDIA driver and replace the CPU package of LibTorch with a CUDA "
                        + "package, or use --device cpu"
                    : $"--device cuda: local rank {localRank} has no GPU, because this machine has only {count}; use at most {count} "
                        + "workers per machine");
    }
}
