using System.Numerics.Tensors;
using Skein.Core.Numerics;
using Skein.Training.Checkpointing;

namespace Skein.Training.Compression.AllReduce;

/// <summary>
/// PowerSGD (Vogels et al. 2019, algorithm 1), like PyTorch's <c>powerSGD_hook</c>. Each gradient matrix M [rows, columns] is approximated
/// as P·Qᵀ, with P [rows, rank] and Q [columns, rank], by one step of power iteration from the previous step's Q. Only P and Q are
/// all-reduced. Vectors, and matrices that would not shrink, are sent uncompressed.
/// </summary>
internal sealed class PowerSgdAllReduce : CompressedAllReduce
{
    private const float Negligible = 1e-30f;

    private readonly List<Factors> matrices = [];
    private readonly List<(int Offset, int Length)> uncompressed = [];

    // The buffers of the two all-reduces: all Ps followed by the uncompressed parameters, and all Qs.
    private readonly float[] pBuffer;
    private readonly float[] qBuffer;
    private readonly int uncompressedStart;
    private SplitMix64 random;

    /// <param name="group">The ranks to average over.</param>
    /// <param name="slots">The range of each parameter in the vector.</param>
    /// <param name="rank">The rank of the approximation: the number of columns of P and Q.</param>
    /// <param name="seed">The seed of the initial Q, which must be the same on all ranks.</param>
    public PowerSgdAllReduce(ProcessGroup group, IEnumerable<ParameterSlot> slots, int rank, long seed) : base(group)
    {
        random = new SplitMix64(seed, 0);
        int pLength = 0, qLength = 0;
        foreach (ParameterSlot slot in slots)
        {
            int matrixRank = Math.Min(rank, Math.Min(slot.Rows, slot.Columns));
            bool areFactorsSmaller = (long)matrixRank * (slot.Rows + slot.Columns) < (long)slot.Rows * slot.Columns;
            if (areFactorsSmaller)
            {
                matrices.Add(new Factors(slot, matrixRank, pLength, qLength));
                pLength += matrixRank * slot.Rows;
                qLength += matrixRank * slot.Columns;
            }
            else
            {
                uncompressed.Add((slot.Offset, slot.Rows * slot.Columns));
            }
        }

        uncompressedStart = pLength;
        pBuffer = GC.AllocateArray<float>(pLength + uncompressed.Sum(static part => part.Length), pinned: true);
        qBuffer = GC.AllocateArray<float>(qLength, pinned: true);
        foreach (ref float value in qBuffer.AsSpan()) value = DrawUniform();
    }

    public override void Average(Span<float> values, Span<float> residual)
    {
        // 1. P = M·Q. Average P, together with the uncompressed parameters.
        foreach (Factors matrix in matrices) matrix.ComputeP(values, qBuffer, pBuffer);
        int offset = uncompressedStart;
        foreach ((int start, int length) in uncompressed)
        {
            values.Slice(start, length).CopyTo(pBuffer.AsSpan(offset));
            offset += length;
        }

        AllReduce(pBuffer);

        // 2. Orthonormalize P, and compute this rank's Q = Mᵀ·P.
        foreach (Factors matrix in matrices)
        {
            matrix.Orthogonalize(pBuffer);
            matrix.ComputeQ(values, pBuffer, qBuffer);
        }

        // 3. The residual is M - P·Qᵀ, with this rank's Q.
        if (!residual.IsEmpty)
        {
            residual.Clear();
            foreach (Factors matrix in matrices)
            {
                matrix.AddProduct(pBuffer, qBuffer, residual);
                Span<float> matrixResidual = residual.Slice(matrix.Slot.Offset, matrix.Slot.Rows * matrix.Slot.Columns);
                TensorPrimitives.Subtract(values.Slice(matrix.Slot.Offset, matrixResidual.Length), matrixResidual, matrixResidual);
            }
        }

        // 4. Average Q. The averaged gradient is then P·Qᵀ.
        AllReduce(qBuffer);
        values.Clear();
        foreach (Factors matrix in matrices) matrix.AddProduct(pBuffer, qBuffer, values);
        offset = uncompressedStart;
        foreach ((int start, int length) in uncompressed)
        {
            pBuffer.AsSpan(offset, length).CopyTo(values[start..]);
            offset += length;
        }

        foreach (Factors matrix in matrices) ReinitializeZeroColumns(matrix);
    }

    public override IEnumerable<StateTensor> State(IReadOnlyList<ParameterSlot> slots)
    {
        foreach (Factors matrix in matrices)
        {
            Placement placement = Placement.Whole(matrix.Rank, matrix.Slot.Columns);
            yield return StateTensor.OfArray("compression.q", matrix.Slot.Name, qBuffer, matrix.QStart, placement) with
            {
                FollowsParameter = false,
            };
            yield return StateTensor.OfNumber(
                "compression.random", matrix.Slot.Name, (long)random.State, placement, restored => random.State = (ulong)restored);
        }
    }

    private void AllReduce(float[] factors)
    {
        long start = Now();
        Group.AllReduce(factors.AsSpan(), ReduceOperation.Average);
        RecordCommunication(start, RingBytes(factors.Length * sizeof(float)));
    }

    // A zero column of Q would stay zero in all later steps.
    private void ReinitializeZeroColumns(Factors matrix)
    {
        for (int column = 0; column < matrix.Rank; column++)
        {
            Span<float> q = matrix.Q(qBuffer, column);
            if (MathF.Abs(TensorPrimitives.MaxMagnitude<float>(q)) > Negligible) continue;
            foreach (ref float value in q) value = DrawUniform();
        }
    }

    private float DrawUniform() => (float)((2 * random.NextDouble()) - 1);

    /// <summary>
    /// One gradient matrix, and the offsets of its factors in the P and Q buffers. P and Q are stored transposed, so that their columns are
    /// contiguous.
    /// </summary>
    private sealed record Factors(ParameterSlot Slot, int Rank, int PStart, int QStart)
    {
        public Span<float> P(Span<float> factors, int column) => factors.Slice(PStart + (column * Slot.Rows), Slot.Rows);

        public Span<float> Q(Span<float> factors, int column) => factors.Slice(QStart + (column * Slot.Columns), Slot.Columns);

        public void ComputeP(ReadOnlySpan<float> values, Span<float> qBuffer, Span<float> pBuffer)
        {
            for (int row = 0; row < Slot.Rows; row++)
            {
                ReadOnlySpan<float> m = Row(values, row);
                for (int column = 0; column < Rank; column++) P(pBuffer, column)[row] = TensorPrimitives.Dot(m, Q(qBuffer, column));
            }
        }

        public void ComputeQ(ReadOnlySpan<float> values, Span<float> pBuffer, Span<float> qBuffer)
        {
            qBuffer.Slice(QStart, Rank * Slot.Columns).Clear();
            for (int row = 0; row < Slot.Rows; row++)
            {
                ReadOnlySpan<float> m = Row(values, row);
                for (int column = 0; column < Rank; column++)
                {
                    Span<float> q = Q(qBuffer, column);
                    TensorPrimitives.MultiplyAdd(m, P(pBuffer, column)[row], q, q);
                }
            }
        }

        /// <summary>Adds P·Qᵀ to the matrix's range of <paramref name="values"/>.</summary>
        public void AddProduct(Span<float> pBuffer, Span<float> qBuffer, Span<float> values)
        {
            for (int row = 0; row < Slot.Rows; row++)
            {
                Span<float> m = values.Slice(Slot.Offset + (row * Slot.Columns), Slot.Columns);
                for (int column = 0; column < Rank; column++)
                {
                    TensorPrimitives.MultiplyAdd(Q(qBuffer, column), P(pBuffer, column)[row], m, m);
                }
            }
        }

        /// <summary>
        /// Makes the columns of P orthonormal by the modified Gram-Schmidt method; a column that depends on those before it becomes zero.
        /// </summary>
        public void Orthogonalize(Span<float> pBuffer)
        {
            for (int column = 0; column < Rank; column++)
            {
                Span<float> p = P(pBuffer, column);
                float normBefore = TensorPrimitives.Norm<float>(p);
                for (int previous = 0; previous < column; previous++)
                {
                    Span<float> basis = P(pBuffer, previous);
                    TensorPrimitives.MultiplyAdd(basis, -TensorPrimitives.Dot<float>(p, basis), p, p);
                }

                float norm = TensorPrimitives.Norm<float>(p);
                if (norm > Negligible && norm > 1e-6f * normBefore)
                {
                    TensorPrimitives.Divide(p, norm, p);
                }
                else
                {
                    p.Clear();
                }
            }
        }

        private ReadOnlySpan<float> Row(ReadOnlySpan<float> values, int row) =>
            values.Slice(Slot.Offset + (row * Slot.Columns), Slot.Columns);
    }
}
