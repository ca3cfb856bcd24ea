using Skein.Training.LibTorch.Cuda;

namespace Skein.Jobs.Settings;

/// <summary>Finds the devices of <c>--device</c>.</summary>
internal static class DeviceChoice
{
    /// <summary>Returns the device of this worker.</summary>
    /// <exception cref="InvalidOperationException">There is none; the message gives the cause and the remedy.</exception>
    public static Device Find(string name)
    {
        try
        {
            return name == "cpu" ? CPU : RankDevice.Choose();
        }
        catch (InvalidOperationException error)
        {
            throw new InvalidOperationException($"--device cuda: {error.Message}, or use --device cpu", error);
        }
    }

    /// <summary>Returns the card of a device that <see cref="Find"/> has found; null for the CPU, or if it is unknown.</summary>
    public static GpuCard? FindCard(string name) => name == "cpu" ? null : GpuCard.Find(RankDevice.GpuIndex);
}
