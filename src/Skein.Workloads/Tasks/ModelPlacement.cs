using Skein.Training;
using Skein.Training.Models;
using TorchSharp;

namespace Skein.Workloads.Tasks;

/// <summary>Moves a model to a device, with an error instead of a crash if the device is full.</summary>
internal static class ModelPlacement
{
    private const string Remedy =
        "the model's weights do not fit; free the GPU, pass --device cpu, train a smaller --model, or load a float32 language model "
        + "with --precision bf16";

    /// <exception cref="DeviceOutOfMemoryException">Its parameters do not fit.</exception>
    public static T MoveTo<T>(this T model, Device device)
        where T : nn.Module
    {
        DeferredWeights.Load(model);
        if (device.type == DeviceType.CPU) return model.to(device);
        try
        {
            // TorchSharp ends the process if an embedding or a recurrent layer does not fit, so try their memory first.
            long bytes = model.parameters().Distinct(ModelParameters.Identity).Sum(static values => values.numel() * values.ElementSize);
            empty(bytes, uint8, device).Dispose();
            return model.to(device);
        }
        catch (Exception error) when (DeviceOutOfMemoryException.From(error, $"{device}", Remedy) is { } full)
        {
            throw full;
        }
    }

    /// <summary>Returns whether a device can allocate so many more bytes.</summary>
    public static bool HasRoom(Device device, long bytes)
    {
        try
        {
            if (device.type != DeviceType.CPU) empty(bytes, uint8, device).Dispose();
            return true;
        }
        catch (Exception error) when (DeviceOutOfMemoryException.IsCauseOf(error))
        {
            return false;
        }
    }

    /// <summary>Moves a model that is to be scored, unless the trained one leaves too little room for it.</summary>
    public static void MoveToIfItFits(this nn.Module model, Device device)
    {
        try
        {
            if (device.type != DeviceType.CPU) model.MoveTo(device);
        }
        catch (DeviceOutOfMemoryException)
        {
            model.to(CPU);
            NoticeLog.Raise(NoticeCode.LowMemory, $"{device} has no room for a second copy of the model, so that is scored on the CPU");
        }
    }
}
