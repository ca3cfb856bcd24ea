using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.Intrinsics;
using System.Runtime.Intrinsics.X86;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Products;

/// <summary>
/// The loops of <see cref="RowProducts"/> for one call. Each result is a dot product whose terms are added in a fixed order, whatever the
/// other rows and the number of threads. All tensors are contiguous, and the caller keeps them alive.
/// </summary>
/// <typeparam name="TWeight"><see cref="float"/>, or <see cref="ushort"/> for bfloat16, which is widened in registers.</typeparam>
internal sealed unsafe class RowKernel<TWeight>(Tensor input, Tensor weight, Tensor output) : IParallelBody
    where TWeight : unmanaged
{
    // A tile's 12 sums, 3 weights and one input fill the 16 vector registers of AVX2.
    private const int TileRows = 4, TileOutputs = 3;
    private const int MissingBits = 16;

    private readonly long rows = input.shape[0], width = weight.shape[1], outputs = weight.shape[0];
    private readonly float* inputs = (float*)BorrowedTensor.Address(input), results = (float*)BorrowedTensor.Address(output);
    private readonly TWeight* weights = (TWeight*)BorrowedTensor.Address(weight);

    private long VectorEnd => width - (width % Vector<float>.Count);

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Run(int thread, int threads)
    {
        long tiles = (outputs + TileOutputs - 1) / TileOutputs;
        for (long tile = tiles * thread / threads, end = tiles * (thread + 1) / threads; tile < end; tile++)
        {
            long row = 0;
            for (; row < rows - 1; row += TileRows) MultiplyTile(row, tile * TileOutputs);
            if (row < rows) MultiplyRow(row, tile * TileOutputs);
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector<float> Load(TWeight* address)
    {
        if (typeof(TWeight) == typeof(float)) return Vector.Load((float*)address);
        Vector<uint> bits = Vector<float>.Count switch
        {
            4 => Vector128.WidenLower(Vector128.CreateScalarUnsafe(*(ulong*)address).AsUInt16()).AsVector(),
            8 => Vector256.WidenLower(Vector128.Load((ushort*)address).ToVector256Unsafe()).AsVector(),
            _ => Vector512.WidenLower(Vector256.Load((ushort*)address).ToVector512Unsafe()).AsVector(),
        };
        return Vector.AsVectorSingle(bits << MissingBits);
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static float LoadOne(TWeight* address) =>
        typeof(TWeight) == typeof(float) ? *(float*)address : BitConverter.Int32BitsToSingle(*(ushort*)address << MissingBits);

    // A tile that reaches beyond a matrix repeats its last row.
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private float* InputAt(long row) => inputs + (Math.Min(row, rows - 1) * width);

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private TWeight* WeightAt(long row) => weights + (Math.Min(row, outputs - 1) * width);

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void MultiplyTile(long row, long first)
    {
        float* x0 = InputAt(row), x1 = InputAt(row + 1), x2 = InputAt(row + 2), x3 = InputAt(row + 3);
        TWeight* w0 = WeightAt(first), w1 = WeightAt(first + 1), w2 = WeightAt(first + 2);
        // Each pass over these weights fetches one row of the next tile's, so that reading the memory overlaps with the arithmetic.
        TWeight* ahead = WeightAt(first + TileOutputs + (row / TileRows));
        Vector<float> a0 = default, a1 = default, a2 = default, b0 = default, b1 = default, b2 = default;
        Vector<float> c0 = default, c1 = default, c2 = default, d0 = default, d1 = default, d2 = default;
        for (long i = 0, end = VectorEnd; i < end; i += Vector<float>.Count)
        {
            if (Sse.IsSupported) Sse.Prefetch1(ahead + i);
            Vector<float> v0 = Load(w0 + i), v1 = Load(w1 + i), v2 = Load(w2 + i);
            Vector<float> x = Vector.Load(x0 + i);
            a0 = Vector.MultiplyAddEstimate(x, v0, a0);
            a1 = Vector.MultiplyAddEstimate(x, v1, a1);
            a2 = Vector.MultiplyAddEstimate(x, v2, a2);
            x = Vector.Load(x1 + i);
            b0 = Vector.MultiplyAddEstimate(x, v0, b0);
            b1 = Vector.MultiplyAddEstimate(x, v1, b1);
            b2 = Vector.MultiplyAddEstimate(x, v2, b2);
            x = Vector.Load(x2 + i);
            c0 = Vector.MultiplyAddEstimate(x, v0, c0);
            c1 = Vector.MultiplyAddEstimate(x, v1, c1);
            c2 = Vector.MultiplyAddEstimate(x, v2, c2);
            x = Vector.Load(x3 + i);
            d0 = Vector.MultiplyAddEstimate(x, v0, d0);
            d1 = Vector.MultiplyAddEstimate(x, v1, d1);
            d2 = Vector.MultiplyAddEstimate(x, v2, d2);
        }

        // No vector may live across a call, or the compiler would keep it in memory during the loop.
        ReadOnlySpan<float> sums =
        [
            Vector.Sum(a0), Vector.Sum(a1), Vector.Sum(a2), Vector.Sum(b0), Vector.Sum(b1), Vector.Sum(b2),
            Vector.Sum(c0), Vector.Sum(c1), Vector.Sum(c2), Vector.Sum(d0), Vector.Sum(d1), Vector.Sum(d2),
        ];
        Store(row, first, sums);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void MultiplyRow(long row, long first)
    {
        float* x0 = InputAt(row);
        TWeight* w0 = WeightAt(first), w1 = WeightAt(first + 1), w2 = WeightAt(first + 2), ahead = WeightAt(first + TileOutputs);
        Vector<float> a0 = default, a1 = default, a2 = default;
        for (long i = 0, end = VectorEnd; i < end; i += Vector<float>.Count)
        {
            if (Sse.IsSupported)
            {
                Sse.Prefetch1(ahead + (TileOutputs * i));
                Sse.Prefetch1(ahead + (TileOutputs * i) + Vector<float>.Count);
            }

            Vector<float> x = Vector.Load(x0 + i);
            a0 = Vector.MultiplyAddEstimate(x, Load(w0 + i), a0);
            a1 = Vector.MultiplyAddEstimate(x, Load(w1 + i), a1);
            a2 = Vector.MultiplyAddEstimate(x, Load(w2 + i), a2);
        }

        Store(row, first, [Vector.Sum(a0), Vector.Sum(a1), Vector.Sum(a2)]);
    }

    // Adds the terms that fill no vector to a tile's sums.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void Store(long firstRow, long first, ReadOnlySpan<float> sums)
    {
        long tileRows = Math.Min(sums.Length / TileOutputs, rows - firstRow);
        long tileOutputs = Math.Min(TileOutputs, outputs - first);
        long vectorEnd = VectorEnd;
        for (int row = 0; row < tileRows; row++)
        {
            for (int at = 0; at < tileOutputs; at++)
            {
                float sum = sums[(row * TileOutputs) + at];
                for (long i = vectorEnd; i < width; i++) sum += InputAt(firstRow + row)[i] * LoadOne(WeightAt(first + at) + i);
                results[((firstRow + row) * outputs) + first + at] = sum;
            }
        }
    }
}
