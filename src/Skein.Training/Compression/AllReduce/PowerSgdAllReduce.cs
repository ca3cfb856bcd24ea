using System.Numerics.Tensors;
using Skein.Collectives;
using Skein.Training.Checkpointing;

namespace Skein.Training.Compression.AllReduce;

/// <summary>
/// Averages as PowerSGD does (Vogels et al. 2019, algorithm 1). Each matrix M of gradients becomes P·Qᵀ of low rank by one step of subspace
/// iteration from the last Q; ordinary all-reduces average P and Q. Vectors, and matrices that would not shrink, are sent as they are.
/// </summary>
internal sealed class PowerSgdAllReduce : CompressedAllReduce
{
    private const float Negligible = 1e-30f;

    private readonly List<Factors> matrices = [];
    private readonly List<(int Offset, int Length)> uncompressed = [];
    private readonly float[] pBuffer;
    private readonly float[] qBuffer;
    private readonly int uncompressedStart;
    private SplitMix64 random;

    /// <param name="group">The ranks.</param>
    /// <param name="slots">The parameters' places in the vector.</param>
    /// <param name="rank">Columns of P and Q.</param>
    /// <param name="seed">Where the first Q comes from; the same on all ranks.</param>
    public PowerSgdAllReduce(ProcessGroup group, IEnumerable<ParameterSlot> slots, int rank, long seed) : base(group)
    {
        random = new SplitMix64(seed, 0);
        int pLength = 0, qLength = 0;
        foreach (ParameterSlot slot in slots)
        {
            int columns = Math.Min(rank, Math.Min(slot.Rows, slot.Columns));
            if ((long)columns * (slot.Rows + slot.Columns) < (long)slot.Rows * slot.Columns)
            {
                matrices.Add(new Factors(slot, columns, pLength, qLength));
                pLength += columns * slot.Rows;
                qLength += columns * slot.Columns;
            }
            else
            {
                uncompressed.Add((slot.Offset, slot.Rows * slot.Columns));
            }
        }

        uncompressedStart = pLength;
        pBuffer = GC.AllocateArray<float>(pLength + uncompressed.Sum(static part => part.Length), pinned: true);
        qBuffer = GC.AllocateArray<float>(qLength, pinned: true);
        foreach (ref float value in qBuffer.AsSpan()) value = Draw();
    }

    public override void Average(Span<float> values, Span<float> residual)
    {
        foreach (Factors matrix in matrices) matrix.ComputeP(values, qBuffer, pBuffer);
        int offset = uncompressedStart;
        foreach ((int start, int length) in uncompressed)
        {
            values.Slice(start, length).CopyTo(pBuffer.AsSpan(offset));
            offset += length;
        }

        AllReduce(pBuffer);
        foreach (Factors matrix in matrices)
        {
            matrix.Orthogonalize(pBuffer);
            matrix.ComputeQ(values, pBuffer, qBuffer);
        }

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
            Placement placement = Placement.Whole(matrix.Columns, matrix.Slot.Columns);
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

    // A column of zeros would stay one for ever.
    private void ReinitializeZeroColumns(Factors matrix)
    {
        for (int column = 0; column < matrix.Columns; column++)
        {
            Span<float> q = matrix.Q(qBuffer, column);
            if (MathF.Abs(TensorPrimitives.MaxMagnitude<float>(q)) > Negligible) continue;
            foreach (ref float value in q) value = Draw();
        }
    }

    private float Draw() => (float)((2 * random.NextDouble()) - 1);

    /// <summary>One matrix and the places of its factors. P and Q are transposed, so that their columns are contiguous.</summary>
    private sealed record Factors(ParameterSlot Slot, int Columns, int PStart, int QStart)
    {
        public Span<float> P(Span<float> factors, int column) => factors.Slice(PStart + (column * Slot.Rows), Slot.Rows);

        public Span<float> Q(Span<float> factors, int column) => factors.Slice(QStart + (column * Slot.Columns), Slot.Columns);

        public void ComputeP(ReadOnlySpan<float> values, Span<float> qBuffer, Span<float> pBuffer)
        {
            for (int row = 0; row < Slot.Rows; row++)
            {
                ReadOnlySpan<float> m = Row(values, row);
                for (int column = 0; column < Columns; column++) P(pBuffer, column)[row] = TensorPrimitives.Dot(m, Q(qBuffer, column));
            }
        }

        public void ComputeQ(ReadOnlySpan<float> values, Span<float> pBuffer, Span<float> qBuffer)
        {
            qBuffer.Slice(QStart, Columns * Slot.Columns).Clear();
            for (int row = 0; row < Slot.Rows; row++)
            {
                ReadOnlySpan<float> m = Row(values, row);
                for (int column = 0; column < Columns; column++)
                {
                    Span<float> q = Q(qBuffer, column);
                    TensorPrimitives.MultiplyAdd(m, P(pBuffer, column)[row], q, q);
                }
            }
        }

        /// <summary>Adds P·Qᵀ to the matrix' place.</summary>
        public void AddProduct(Span<float> pBuffer, Span<float> qBuffer, Span<float> values)
        {
            for (int row = 0; row < Slot.Rows; row++)
            {
                Span<float> m = values.Slice(Slot.Offset + (row * Slot.Columns), Slot.Columns);
                for (int column = 0; column < Columns; column++)
                {
                    TensorPrimitives.MultiplyAdd(Q(qBuffer, column), P(pBuffer, column)[row], m, m);
                }
            }
        }

        /// <summary>
        /// Makes the columns of P orthogonal by the modified Gram-Schmidt method; a column that depends on those before it becomes zero.
        /// </summary>
        public void Orthogonalize(Span<float> pBuffer)
        {
            for (int column = 0; column < Columns; column++)
            {
                Span<float> p = P(pBuffer, column);
                float before = TensorPrimitives.Norm<float>(p);
                for (int other = 0; other < column; other++)
                {
                    Span<float> q = P(pBuffer, other);
                    TensorPrimitives.MultiplyAdd(q, -TensorPrimitives.Dot<float>(p, q), p, p);
                }

                float norm = TensorPrimitives.Norm<float>(p);
                if (norm > Negligible && norm > 1e-6f * before)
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
