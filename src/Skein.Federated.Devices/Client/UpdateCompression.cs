using System.Numerics.Tensors;
using Skein.Federated.Devices.Updates;
using Skein.Training.Compression;

namespace Skein.Federated.Devices.Client;

/// <summary>Makes a device's updates smaller, as the coordinator asks. What that loses is added to the next one.</summary>
internal static class UpdateCompression
{
    /// <summary>Returns what is sent of an update, and keeps the rest.</summary>
    /// <exception cref="FederatedException">The training has diverged.</exception>
    public static byte[] Encode(TrainingTask task, ClientUpdate update, int statistics, DeviceState state)
    {
        try
        {
            update.Check();
        }
        catch (ArgumentException error)
        {
            throw new FederatedException(error.Message, error);
        }

        var method = CompressionSpec.Parse(task.Compression);
        float[] values = update.Change.ToArray();
        if (state.RestBefore(task.Round) is { Length: > 0 } rest) TensorPrimitives.Add(values, rest, values);
        byte[] payload = CompressedVector.Encode(method, task.Seed, update.Client, task.Round, values, statistics, out float[] arrived);
        if (!method.HasErrorFeedback) return payload;
        TensorPrimitives.Subtract(values, arrived, values);
        state.KeepRest(task.Round, values);
        return payload;
    }
}
