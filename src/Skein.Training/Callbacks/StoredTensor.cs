using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Callbacks;

/// <summary>A tensor inside a <see cref="StoredValue"/>, with its type, its shape and its kind of device.</summary>
internal static class StoredTensor
{
    public static void Write(BinaryWriter writer, Tensor value)
    {
        using DisposeScope scope = NewDisposeScope();
        writer.Write((int)value.dtype);
        writer.Write((int)value.device_type);
        writer.Write(value.shape.Length);
        foreach (long size in value.shape) writer.Write(size);
        if (value.numel() > 0) writer.Write(value.detach().cpu().contiguous().bytes);
    }

    /// <summary>
    /// Returns the stored tensor, outside all dispose scopes. The current tensor is not overwritten, because it may be a view of the data
    /// or an initial state that the program uses again. A parameter is, because a module or an optimizer may refer to it.
    /// </summary>
    public static Tensor Read(BinaryReader reader, Tensor? current)
    {
        using DisposeScope scope = NewDisposeScope();
        var type = (ScalarType)reader.ReadInt32();
        var device = (DeviceType)reader.ReadInt32();
        var shape = new long[reader.ReadInt32()];
        for (int i = 0; i < shape.Length; i++) shape[i] = reader.ReadInt64();
        Tensor stored = empty(shape, type, CPU);
        if (stored.numel() > 0) reader.BaseStream.ReadExactly(stored.bytes);

        if (current is null || current.IsInvalid)
        {
            bool isOnGpu = device == DeviceType.CUDA && cuda.is_available();
            return (isOnGpu ? stored.to(CUDA) : stored).DetachFromDisposeScope();
        }

        stored = stored.to(current.device);
        bool fits = current.dtype == type && current.shape.SequenceEqual(shape);
        if (fits && current is Parameter)
        {
            using (no_grad()) current.copy_(stored);
            return current;
        }

        // An unchanged tensor may be a view of the model's weights, which it must remain.
        return fits && current.eq(stored).all().item<bool>() ? current : stored.DetachFromDisposeScope();
    }
}
