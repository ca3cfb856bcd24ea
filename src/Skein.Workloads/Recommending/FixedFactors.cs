using System.Buffers;
using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.Intrinsics.X86;

namespace Skein.Workloads.Recommending;

/// <summary>The constants of implicit ALS.</summary>
/// <param name="Factors">The length of a user's or an item's vector.</param>
/// <param name="Confidence">What an interaction of the typical weight adds to the confidence of 1 that every pair has.</param>
/// <param name="Penalty">The coefficient of the vectors' squared norms in the loss.</param>
/// <param name="TypicalWeight">The median weight of the training data.</param>
internal sealed record AlsConstants(int Factors, double Confidence, double Penalty, double TypicalWeight)
{
    public const int MostFactors = 256;

    /// <summary>Returns the added confidence. It grows with the logarithm, so weights may be counts, prices or seconds.</summary>
    public float ConfidenceOf(float weight) => (float)(Confidence * Math.Log2(1 + (weight / TypicalWeight)));
}

/// <summary>
/// The vectors of all items, against which a user's vector is solved, or the reverse (Hu, Koren and Volinsky 2008, "Collaborative filtering
/// for implicit feedback datasets"). With the vectors y, the added confidences c and the penalty λ, the solution x of a row satisfies
/// (YᵀY + λI + Σ c·y·yᵀ)·x = Σ (1 + c)·y, where the sums are over the row's cells. It depends on nothing else, so it has the
/// same bits on any rank and thread. Immutable.
/// </summary>
internal sealed unsafe class FixedFactors
{
    // A block of vectors stays in the first-level cache beside the matrix.
    private const int BlockRows = 48, TileRows = 4, CacheLine = 64, RowsAhead = 6;

    private readonly float[] values, gram;
    private readonly AlsConstants constants;
    private readonly int width, stride;

    /// <param name="values">The vectors, one after another. They are not copied.</param>
    /// <param name="constants">Their length, among others.</param>
    public FixedFactors(float[] values, AlsConstants constants)
    {
        (this.values, this.constants, width) = (values, constants, constants.Factors);
        stride = (width + TileColumns - 1) / TileColumns * TileColumns;
        const int RowsPerSum = 20 * BlockRows;
        // Partial sums in float64 keep millions of rows accurate.
        var sums = new double[stride * stride];
        var block = new float[BlockRows * stride];
        gram = new float[sums.Length];
        fixed (float* rows = block, partial = gram)
        {
            for (int first = 0; first < Count; first += BlockRows)
            {
                int count = Math.Min(BlockRows, Count - first);
                for (int row = 0; row < count; row++) this[first + row].CopyTo(block.AsSpan(row * stride));
                AddProducts(partial, rows, count);
                if ((first + BlockRows) % RowsPerSum != 0 && first + count < Count) continue;
                for (int at = 0; at < sums.Length; at++) (sums[at], gram[at]) = (sums[at] + gram[at], 0);
            }
        }

        for (int at = 0; at < sums.Length; at++) gram[at] = (float)sums[at];
        for (int at = 0; at < width * stride; at += stride + 1)
        {
            SquaredNorm += sums[at];
            gram[at] = (float)(sums[at] + constants.Penalty);
        }
    }

    public int Count => values.Length / width;

    /// <summary>The sum of the squares of all values.</summary>
    public double SquaredNorm { get; }

    private static int TileColumns => 2 * Vector<float>.Count;

    public ReadOnlySpan<float> this[int row] => values.AsSpan(row * width, width);

    /// <summary>Returns an element of YᵀY + λI.</summary>
    public float GramAt(int row, int column) => gram[(Math.Min(row, column) * stride) + Math.Max(row, column)];

    /// <summary>Solves one row exactly, by a Cholesky factorization.</summary>
    /// <param name="cells">The row, with indices below <see cref="Count"/>. Cells of weight 0 have no effect.</param>
    /// <param name="solution">Receives its vector.</param>
    /// <returns>The row's loss with that vector, including its penalty, and its loss with a vector of zeros.</returns>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public (double Loss, double Unfitted) Solve(ReadOnlySpan<Cell> cells, Span<float> solution)
    {
        float[] scratch = ArrayPool<float>.Shared.Rent(((stride + BlockRows + 1) * stride) + CacheLine);
        (double unfitted, float lastWeight, float confidence, float root) = (0, 0, 0, 0);
        double explained;
        fixed (float* all = values, unaligned = scratch, x = solution[..width])
        {
            float* matrix = (float*)(((nuint)unaligned + CacheLine - 1) & ~(nuint)(CacheLine - 1));
            float* block = matrix + gram.Length, right = block + (BlockRows * stride);
            gram.CopyTo(new Span<float>(matrix, gram.Length));
            new Span<float>(right, stride).Clear();
            int rows = 0;
            for (int at = 0; at < cells.Length; at++)
            {
                if (at + RowsAhead < cells.Length) Prefetch(all + ((long)cells[at + RowsAhead].Index * width));
                (float weight, int index) = cells[at];
                if (weight == 0) continue;
                if (weight != lastWeight) (lastWeight, root) = (weight, MathF.Sqrt(confidence = constants.ConfidenceOf(weight)));
                unfitted += 1 + confidence;
                Gather(all + ((long)index * width), root, block + (rows * stride), 1 + confidence, right);
                if (++rows < BlockRows) continue;
                AddProducts(matrix, block, rows);
                rows = 0;
            }

            if (rows > 0) AddProducts(matrix, block, rows);
            explained = unfitted > 0 ? SolveInPlace(matrix, right) : 0;
            new Span<float>(right, width).CopyTo(new Span<float>(x, width));
        }

        ArrayPool<float>.Shared.Return(scratch);
        return (unfitted - explained, unfitted);
    }

    /// <summary>Writes the dot product of every vector with <paramref name="other"/>.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Multiply(ReadOnlySpan<float> other, Span<float> products)
    {
        fixed (float* all = values, x = other[..width])
        {
            for (int row = 0, count = Count; row < count; row++) products[row] = Dot(all + ((long)row * width), x, width);
        }
    }

    // Not TensorPrimitives, whose order of addition may depend on the address.
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static float Dot(float* left, float* right, int length)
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
