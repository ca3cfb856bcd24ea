using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using System.Runtime.Intrinsics;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Workloads.Images;

/// <summary>Conversions of image bytes.</summary>
internal static class Pixels
{
    /// <summary>
    /// Computes (pixels − <paramref name="offset"/>) · <paramref name="scale"/> in float32. On a CPU, LibTorch's conversion from bytes is
    /// not vectorized, and sharing so little work among threads costs more than it saves.
    /// </summary>
    public static Tensor ToFloat32(Tensor pixels, float offset = 0, float scale = 1)
    {
        if (pixels is not { dtype: ScalarType.Byte, device_type: DeviceType.CPU } || !pixels.is_contiguous()
            || pixels.numel() is 0 or > int.MaxValue / sizeof(float))
        {
            return pixels.to(float32).sub_(offset).mul_(scale);
        }

        Tensor values = empty_like(pixels, float32);
        Convert(pixels.bytes, MemoryMarshal.Cast<byte, float>(values.bytes), offset, scale);
        GC.KeepAlive(pixels);
        return values;
    }

    // Called once per step, so tiered compilation would leave it unoptimized for a long time.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void Convert(ReadOnlySpan<byte> pixels, Span<float> values, float offset, float scale)
    {
        int i = 0;
        for (; i <= pixels.Length - Vector128<byte>.Count; i += Vector128<float>.Count)
        {
            Vector128<uint> four = Vector128.WidenLower(Vector128.WidenLower(Vector128.Create(pixels[i..])));
            ((Vector128.ConvertToSingle(four.AsInt32()) - Vector128.Create(offset)) * scale).CopyTo(values[i..]);
        }

        for (; i < pixels.Length; i++) values[i] = (pixels[i] - offset) * scale;
    }
}
