using System.Runtime.CompilerServices;
using System.Runtime.Intrinsics;
using Skein.Training.Kernels.Cpu;
using Skein.Training.LibTorch;
using TorchSharp;

namespace Skein.Workloads.Models;

/// <summary>Conversions of image bytes.</summary>
internal static unsafe class Pixels
{
    // The bytes that a thread takes at a time.
    private const int Chunk = 4096;

    /// <summary>
    /// Computes (pixels − <paramref name="offset"/>) · <paramref name="scale"/> in float32. On a CPU, LibTorch's conversion from bytes is
    /// not vectorized.
    /// </summary>
    public static Tensor ToFloat32(Tensor pixels, float offset = 0, float scale = 1)
    {
        if (pixels is not { dtype: ScalarType.Byte, device_type: DeviceType.CPU } || !pixels.is_contiguous()
            || pixels.numel() is 0 or > int.MaxValue / sizeof(float))
        {
            return offset == 0 && scale == 1 ? pixels.to(float32) : pixels.to(float32).sub_(offset).mul_(scale);
        }

        Tensor values = empty_like(pixels, float32);
        int length = (int)pixels.numel();
        var source = (byte*)BorrowedTensor.Address(pixels);
        var target = (float*)BorrowedTensor.Address(values);
        FloatRows.Repeat((length + Chunk - 1) / Chunk, Chunk, chunk =>
        {
            int first = (int)chunk * Chunk;
            int count = Math.Min(Chunk, length - first);
            Convert(new(source + first, count), new(target + first, count), offset, scale);
        });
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
