using System.Runtime.InteropServices;
using TorchSharp;
using static TorchSharp.torch;
using TensorPrimitives = System.Numerics.Tensors.TensorPrimitives;

namespace Skein.Workloads.Images;

/// <summary>Conversions of image bytes.</summary>
internal static class Pixels
{
    /// <summary>Equals <c>pixels.to(float32)</c>, which LibTorch does not vectorize for bytes on a CPU.</summary>
    public static Tensor ToFloat32(Tensor pixels)
    {
        if (pixels is not { dtype: ScalarType.Byte, device_type: DeviceType.CPU } || !pixels.is_contiguous()
            || pixels.numel() is 0 or > int.MaxValue / sizeof(float))
        {
            return pixels.to(float32);
        }

        Tensor values = empty_like(pixels, float32);
        TensorPrimitives.ConvertTruncating<byte, float>(pixels.bytes, MemoryMarshal.Cast<byte, float>(values.bytes));
        GC.KeepAlive(pixels);
        return values;
    }
}
