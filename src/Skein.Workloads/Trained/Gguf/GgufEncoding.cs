using System.Buffers.Binary;
using System.Numerics;
using System.Numerics.Tensors;
using System.Runtime.InteropServices;
using Skein.Core.Numerics;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Trained.Gguf;

/// <summary>The form in which a GGUF file stores values of one <see cref="GgufDtype"/>.</summary>
/// <param name="Name">The name on the command line.</param>
/// <param name="TensorType">The number of the type in a tensor's declaration.</param>
/// <param name="FileType">Its number in <c>general.file_type</c>.</param>
/// <param name="BlockValues">The values that are encoded together. A row has whole blocks.</param>
/// <param name="BlockBytes">Their size.</param>
/// <param name="Largest">The largest magnitude that stays finite.</param>
/// <param name="Encode">Encodes whole blocks.</param>
internal sealed record GgufEncoding(
    string Name, int TensorType, int FileType, int BlockValues, int BlockBytes, float Largest,
    Action<ReadOnlySpan<float>, Span<byte>> Encode)
{
    private const int ScaledValues = 32, ScaleBytes = 2;
    private const float LargestHalf = 65_504, LargestBFloat16 = 3.38e38f;

    public static GgufEncoding Of(GgufDtype dtype) => dtype switch
    {
        GgufDtype.Float32 => new("fp32", TensorType: 0, FileType: 0, BlockValues: 1, BlockBytes: 4, float.MaxValue, Copy),
        GgufDtype.Float16 => new("fp16", TensorType: 1, FileType: 1, BlockValues: 1, BlockBytes: 2, LargestHalf, RoundToHalf),
        GgufDtype.BFloat16 => new("bf16", TensorType: 30, FileType: 32, BlockValues: 1, BlockBytes: 2, LargestBFloat16, RoundToBFloat16),
        GgufDtype.Int8 =>
            new("int8", TensorType: 8, FileType: 7, ScaledValues, ScaleBytes + ScaledValues, sbyte.MaxValue * LargestHalf, Quantize),
        _ => throw new ArgumentOutOfRangeException(nameof(dtype), dtype, "choose Float32, Float16, BFloat16 or Int8"),
    };

    public long CountBytes(long values) => values / BlockValues * BlockBytes;

    private static void Copy(ReadOnlySpan<float> values, Span<byte> bytes) => MemoryMarshal.AsBytes(values).CopyTo(bytes);

    private static void RoundToHalf(ReadOnlySpan<float> values, Span<byte> bytes) =>
        ReducedPrecision.Narrow(values, MemoryMarshal.Cast<byte, Half>(bytes));

    private static void RoundToBFloat16(ReadOnlySpan<float> values, Span<byte> bytes) =>
        ReducedPrecision.Narrow(values, MemoryMarshal.Cast<byte, BFloat16>(bytes));

    // Q8_0: a block is a float16 scale, and its values as signed multiples of that.
    private static void Quantize(ReadOnlySpan<float> values, Span<byte> bytes)
    {
        Span<float> multiples = stackalloc float[ScaledValues];
        for (int start = 0; start < values.Length; start += ScaledValues)
        {
            ReadOnlySpan<float> block = values.Slice(start, ScaledValues);
            float scale = Math.Abs(TensorPrimitives.MaxMagnitude(block)) / sbyte.MaxValue;
            TensorPrimitives.Multiply(block, float.IsNormal(scale) ? 1 / scale : 0, multiples);
            TensorPrimitives.Round(multiples, MidpointRounding.AwayFromZero, multiples);
            BinaryPrimitives.WriteHalfLittleEndian(bytes, (Half)scale);
            for (int at = 0; at < ScaledValues; at++) bytes[ScaleBytes + at] = (byte)float.ConvertToIntegerNative<int>(multiples[at]);
            bytes = bytes[(ScaleBytes + ScaledValues)..];
        }
    }
}
