using Skein.Core.Numerics;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Data;

/// <summary>Shows whether a dataset has changed since a checkpoint was written.</summary>
internal static class SampleChecksum
{
    // Bounds the time that every fit spends on it to some tens of milliseconds.
    private const long MaxBytes = 64 << 20;

    /// <summary>Returns the checksum of tensors with a row for each sample; of one above 64 MiB, that of evenly spaced rows.</summary>
    public static uint Of(params ReadOnlySpan<Tensor> columns)
    {
        using DisposeScope scope = NewDisposeScope();
        uint sum = 0;
        foreach (Tensor column in columns)
        {
            long stride = ChooseStride(column.numel() * column.ElementSize);
            TensorStream.Write(column.slice(0, 0, column.shape[0], stride), bytes => sum = Crc32C.Of(bytes, sum));
        }

        return sum;
    }

    /// <summary>Returns the distance between the rows that count, in a column of so many bytes.</summary>
    public static long ChooseStride(long bytes) => 1 + (bytes / MaxBytes);
}
