using System.Buffers;
using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using System.Runtime.Intrinsics.X86;

namespace Skein.Workloads.Recommending;

/// <summary>
/// The linear system of one user or item (Hu, Koren and Volinsky 2008, "Collaborative filtering for implicit feedback datasets"). With the
/// other side's vectors y, the added confidences c and the penalty λ, it is (YᵀY + λI + Σ c·y·yᵀ)·x = Σ (1 + c)·y, where
/// the sums are over the row's cells. The same calls give the same bits on any rank and thread. It holds a pooled buffer: dispose it once.
/// </summary>
internal readonly unsafe struct NormalEquations : IDisposable
{
    // A block of vectors stays in the first-level cache beside the matrix.
    private const int BlockRows = 48, TileRows = 4, CacheLine = 64, RowsAhead = 6;

    private readonly AlsConstants constants;
    private readonly GCHandle buffer;
    private readonly int width, stride;

    // The padded rows of the matrix, the right side, and a block of vectors.
    private readonly float* start;

    /// <param name="constants">The size, the confidence and the penalty.</param>
    /// <param name="matrix">The <see cref="Matrix"/> to start from; empty for zeros.</param>
    public NormalEquations(AlsConstants constants, ReadOnlySpan<float> matrix = default)
    {
        (this.constants, width, stride) = (constants, constants.Factors, StrideOf(constants.Factors));
        buffer = GCHandle.Alloc(ArrayPool<float>.Shared.Rent(((stride + 1 + BlockRows) * stride) + CacheLine), GCHandleType.Pinned);
        start = (float*)((buffer.AddrOfPinnedObject() + CacheLine - 1) & -CacheLine);
        matrix.CopyTo(Values);
        Values[matrix.Length..].Clear();
    }

    /// <summary>The matrix, in padded rows. Only its upper triangle is valid.</summary>
    public Span<float> Matrix => new(start, stride * stride);

    /// <summary>The <see cref="Matrix"/>, followed by the right side.</summary>
    public Span<float> Values => new(start, (stride + 1) * stride);

    private static int TileColumns => 2 * Vector<float>.Count;

    /// <summary>Returns the length of a padded row.</summary>
    public static int StrideOf(int width) => (width + TileColumns - 1) / TileColumns * TileColumns;

    /// <summary>Adds the terms of some cells, and returns their loss with a vector of zeros.</summary>
    /// <param name="vectors">The other side's vectors.</param>
    /// <param name="cells">Those of weight 0 have no effect.</param>
    /// <param name="spacing">A cell's vector starts at its index times this.</param>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public double Add(ReadOnlySpan<float> vectors, ReadOnlySpan<Cell> cells, int spacing)
    {
        (double unfitted, float lastWeight, float confidence, float root, int rows) = (0, 0, 0, 0, 0);
        float* right = start + Matrix.Length, block = right + stride;
        fixed (float* all = vectors)
        {
            for (int at = 0; at < cells.Length; at++)
            {
                if (at + RowsAhead < cells.Length) Prefetch(all + ((long)cells[at + RowsAhead].Index * spacing));
                (float weight, int index) = cells[at];
                if (weight == 0) continue;
                if (weight != lastWeight) (lastWeight, root) = (weight, MathF.Sqrt(confidence = constants.ConfidenceOf(weight)));
                unfitted += 1 + confidence;
                Gather(all + ((long)index * spacing), root, block + (rows * stride), 1 + confidence, right);
                if (++rows < BlockRows) continue;
                AddProducts(start, block, rows);
                rows = 0;
            }
        }

        if (rows > 0) AddProducts(start, block, rows);
        return unfitted;
    }

    /// <summary>Adds the <see cref="Matrix"/> or the <see cref="Values"/> of another system.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Add(ReadOnlySpan<float> other)
    {
        fixed (float* source = other) Combine(start, 1, source, 1, other.Length);
    }

    /// <summary>Adds λI, and returns λ times the trace before that.</summary>
    public double AddPenalty()
    {
        double trace = 0;
        for (int at = 0; at < width * stride; at += stride + 1)
        {
            trace += start[at];
            start[at] += (float)constants.Penalty;
        }

        return constants.Penalty * trace;
    }

    /// <summary>Writes the upper triangle and the right side, and returns their length.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public int Pack(Span<float> packed)
    {
        int at = 0;
        for (int row = 0; row <= width; at += PackedRow(row++).Length) PackedRow(row).CopyTo(packed[at..]);
        return at;
    }

    /// <summary>Reads what <see cref="Pack"/> has written, and returns its length.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public int Unpack(ReadOnlySpan<float> packed)
    {
        int at = 0;
        for (int row = 0; row <= width; at += PackedRow(row++).Length) packed.Slice(at, PackedRow(row).Length).CopyTo(PackedRow(row));
        return at;
    }

    /// <summary>Solves the system, which destroys it. Returns how much lower the row's loss is than with a vector of zeros.</summary>
    public double Solve(Span<float> solution)
    {
        double explained = SolveInPlace(start, start + Matrix.Length);
        PackedRow(width).CopyTo(solution);
        return explained;
    }

    public void Dispose()
    {
        ArrayPool<float>.Shared.Return((float[])buffer.Target!);
        buffer.Free();
    }

    // Not TensorPrimitives, whose order of addition may depend on the address.
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public static float Dot(float* left, float* right, int length)
    {
        Vector<float> sums = default;
        int at = 0;
        for (; at + Vector<float>.Count <= length; at += Vector<float>.Count)
        {
            sums = Vector.MultiplyAddEstimate(Vector.Load(left + at), Vector.Load(right + at), sums);
        }

        float sum = Vector.Sum(sums);
        for (; at < length; at++) sum += left[at] * right[at];
        return sum;
    }

    /// <summary>Sets <paramref name="target"/> to <paramref name="kept"/> times itself plus a multiple of the source.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static void Combine(float* target, float kept, float* source, float factor, int length)
    {
        int at = 0;
        for (; at + Vector<float>.Count <= length; at += Vector<float>.Count)
        {
            Vector.MultiplyAddEstimate(Vector.Load(source + at), new(factor), Vector.Load(target + at) * kept).Store(target + at);
        }

        for (; at < length; at++) target[at] = (target[at] * kept) + (source[at] * factor);
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private Span<float> PackedRow(int row) =>
        row < width ? new(start + (row * stride) + row, width - row) : new(start + Matrix.Length, width);

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private void Prefetch(float* vector)
    {
        for (int at = 0; Sse.IsSupported && at < width; at += CacheLine / sizeof(float)) Sse.Prefetch0(vector + at);
    }

    /// <summary>Copies a scaled vector into a padded row, and adds another multiple of it to <paramref name="sum"/>.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private void Gather(float* vector, float scale, float* row, float share, float* sum)
    {
        int at = 0;
        for (; at + Vector<float>.Count <= width; at += Vector<float>.Count)
        {
            var part = Vector.Load(vector + at);
            (part * scale).Store(row + at);
            Vector.MultiplyAddEstimate(part, new(share), Vector.Load(sum + at)).Store(sum + at);
        }

        for (; at < width; at++) (row[at], sum[at]) = (vector[at] * scale, sum[at] + (vector[at] * share));
        for (; at < stride; at++) row[at] = 0;
    }

    /// <summary>Adds RᵀR to the upper triangle of a matrix. The values below its diagonal are never read.</summary>
    private void AddProducts(float* matrix, float* rows, int count)
    {
        for (int top = 0; top < width; top += TileRows) UpdateRows(matrix, top, rows, count, 1);
    }

    /// <summary>Adds a multiple of RᵀR to four rows of a matrix, from their diagonal on, in tiles that stay in registers.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void UpdateRows(float* matrix, int top, float* rows, int count, float sign)
    {
        (nint step, nint lanes, Vector<float> signs) = (stride, Vector<float>.Count, new(sign));
        float* end = rows + (count * step) + top;
        for (nint left = top - (top % TileColumns); left < step; left += TileColumns)
        {
            Vector<float> a0 = default, a1 = default, b0 = default, b1 = default, c0 = default, c1 = default, d0 = default, d1 = default;
            for (float* down = rows + top, across = rows + left; down < end; down += step, across += step)
            {
                Vector<float> low = Vector.Load(across), high = Vector.Load(across + lanes), factor = new(down[0]);
                a0 = Vector.MultiplyAddEstimate(factor, low, a0);
                a1 = Vector.MultiplyAddEstimate(factor, high, a1);
                factor = new(down[1]);
                b0 = Vector.MultiplyAddEstimate(factor, low, b0);
                b1 = Vector.MultiplyAddEstimate(factor, high, b1);
                factor = new(down[2]);
                c0 = Vector.MultiplyAddEstimate(factor, low, c0);
                c1 = Vector.MultiplyAddEstimate(factor, high, c1);
                factor = new(down[3]);
                d0 = Vector.MultiplyAddEstimate(factor, low, d0);
                d1 = Vector.MultiplyAddEstimate(factor, high, d1);
            }

            float* tile = matrix + (top * step) + left;
            AddTo(tile, a0, a1, signs);
            AddTo(tile + step, b0, b1, signs);
            AddTo(tile + (2 * step), c0, c1, signs);
            AddTo(tile + (3 * step), d0, d1, signs);
        }

        [MethodImpl(MethodImplOptions.AggressiveInlining)]
        static void AddTo(float* row, Vector<float> low, Vector<float> high, Vector<float> signs)
        {
            Vector.MultiplyAddEstimate(low, signs, Vector.Load(row)).Store(row);
            Vector.MultiplyAddEstimate(high, signs, Vector.Load(row + Vector<float>.Count)).Store(row + Vector<float>.Count);
        }
    }

    /// <summary>Factors a matrix as UᵀU, replaces the right side b by the solution x, and returns b·x.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private double SolveInPlace(float* matrix, float* right)
    {
        double explained = 0;
        float* solved = stackalloc float[width], inverses = stackalloc float[width];
        for (int row = 0; row < width; row++)
        {
            int top = row - (row % TileRows), left = row - (row % Vector<float>.Count), length = stride - left;
            if (row == top) UpdateRows(matrix, top, matrix, top, -1);
            float* current = matrix + (row * stride);
            for (float* above = matrix + (top * stride); above < current; above += stride)
            {
                Combine(current + left, 1, above + left, -above[row], length);
            }

            // In exact arithmetic no pivot is below the penalty.
            inverses[row] = 1 / MathF.Sqrt(Math.Max(current[row], (float)constants.Penalty));
            solved[row] = right[row] * inverses[row];
            explained += (double)solved[row] * solved[row];
            Combine(current + left, inverses[row], current + left, 0, length);
            Combine(right + left, 1, current + left, -solved[row], length);
        }

        for (int row = width - 1; row >= 0; row--)
        {
            right[row] = (solved[row] - Dot(matrix + (row * stride) + row + 1, right + row + 1, width - row - 1)) * inverses[row];
        }

        return explained;
    }
}
