using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.Intrinsics;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Cpu;

/// <summary>
/// A contiguous float32 or bfloat16 tensor on the CPU, whose rows are read and written as whole vectors of float32. The caller keeps the
/// tensor alive.
/// </summary>
internal readonly unsafe struct VectorRows(Tensor tensor)
{
    // A bfloat16 is the upper half of a float32.
    private const int DroppedBits = 16;
    private const uint BelowHalf = 0x7FFF, QuietNaN = 0x7FC0;

    private readonly void* first = (void*)BorrowedTensor.Address(tensor);
    private readonly bool isFloat32 = tensor.dtype == float32;

    /// <summary>Calls a function with the first element of each row and that of the next, on LibTorch's threads.</summary>
    public void ForEach(Action<long, long> body)
    {
        long width = tensor.size(-1);
        FloatRows.Repeat(tensor.numel() / width, width, row => body(row * width, (row + 1) * width));
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public Vector<float> Load(long element)
    {
        if (isFloat32) return Vector.Load((float*)first + element);
        return Vector.AsVectorSingle(Vector.WidenLower(LoadLowerHalf((ushort*)first + element)) << DroppedBits);
    }

    /// <summary>Writes a vector. It rounds to the nearest bfloat16, and ties to even.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public void Store(long element, Vector<float> values)
    {
        if (isFloat32)
        {
            values.Store((float*)first + element);
            return;
        }

        Vector<uint> bits = Vector.AsVectorUInt32(values);
        Vector<uint> isOdd = (bits >> DroppedBits) & Vector<uint>.One;
        Vector<uint> rounded = (bits + new Vector<uint>(BelowHalf) + isOdd) >> DroppedBits;
        rounded = Vector.ConditionalSelect(Vector.AsVectorUInt32(Vector.IsNaN(values)), new Vector<uint>(QuietNaN), rounded);
        StoreLowerHalf(Vector.Narrow(rounded, rounded), (ushort*)first + element);
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector<ushort> LoadLowerHalf(ushort* source) => Vector<float>.Count switch
    {
        4 => Vector128.CreateScalar(*(ulong*)source).AsUInt16().AsVector(),
        8 => Vector128.Load(source).AsVector(),
        _ => Vector256.Load(source).AsVector(),
    };

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static void StoreLowerHalf(Vector<ushort> values, ushort* target)
    {
        if (Vector<float>.Count == 4) *(ulong*)target = values.AsVector128().AsUInt64().ToScalar();
        else if (Vector<float>.Count == 8) values.AsVector128().Store(target);
        else values.AsVector256().Store(target);
    }
}
