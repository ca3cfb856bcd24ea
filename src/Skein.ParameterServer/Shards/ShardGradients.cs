using System.Numerics;
using System.Numerics.Tensors;
using System.Runtime.CompilerServices;
using Skein.ParameterServer.Optimizers;
using Skein.ParameterServer.Tables;

namespace Skein.ParameterServer.Shards;

/// <summary>Arithmetic on the gradients of one shard: its dense slices, and its rows of tables.</summary>
internal sealed class ShardGradients(ShardLayout layout, StagingPool pool)
{
    // Longer sums lose too many digits in float32.
    private const int NormPiece = 4096;

    /// <summary>Returns a gradient without slices or rows, which the caller releases.</summary>
    public StagedPush RentEmpty()
    {
        StagedPush empty = pool.Rent();
        empty.Present = new byte[layout.Slices.Count];
        return empty;
    }

    /// <summary>Adds the dense slices of a push to a sum. The push is not changed, since it may be on its way to the backup.</summary>
    public void AddDense(StagedPush push, StagedPush sum)
    {
        long start = 0;
        for (int i = 0; i < layout.Slices.Count; i++)
        {
            int length = layout.Slices[i].Length;
            Span<float> gradient = push.Dense(start, length);
            Span<float> total = sum.Dense(start, length);
            start += length;
            if (!push.HasSlice(i)) continue;
            if (sum.HasSlice(i)) OptimizerKernel.Update(default(Addition), total, gradient);
            else gradient.CopyTo(total);
            sum.Present[i] = 1;
        }
    }

    /// <summary>Returns the dense slices of a sum divided by its weight, as a gradient that the caller releases.</summary>
    public StagedPush RentMean(StagedPush sum, float weight)
    {
        StagedPush mean = pool.Rent();
        mean.Present = [.. sum.Present];
        foreach ((long start, int length) in layout.Places(sum.Present))
        {
            OptimizerKernel.Update(new Quotient(weight), mean.Dense(start, length), sum.Dense(start, length));
        }

        return mean;
    }

    /// <summary>Gives a sum without rows a copy of <paramref name="parts"/> in which each row occurs once.</summary>
    public void MergeRows(IEnumerable<SparseGradient> parts, StagedPush sum)
    {
        foreach (IGrouping<int, SparseGradient> table in parts.GroupBy(static part => part.Table))
        {
            int dimension = layout.Tables[table.Key].Dimension;
            long[] ids = [.. table.SelectMany(static part => part.Ids)];
            float[] rows = [.. table.SelectMany(static part => part.Rows)];
            int distinct = SparseRows.Combine(ids, rows, dimension);
            sum.Sparse.Add(new SparseGradient(table.Key, ids[..distinct], rows[..(distinct * dimension)]));
        }
    }

    public void Divide(StagedPush gradient, float divisor)
    {
        if (divisor != 1) Change(gradient, divisor, static (values, by) => OptimizerKernel.Update(new Quotient(by), values, values));
    }

    public void Scale(StagedPush gradient, float factor)
    {
        if (factor != 1) Change(gradient, factor, static (values, by) => TensorPrimitives.Multiply(values, by, values));
    }

    public void Clamp(StagedPush gradient, float limit)
    {
        if (float.IsFinite(limit)) Change(gradient, limit, static (values, max) => TensorPrimitives.Clamp(values, -max, max, values));
    }

    public double SumSquares(StagedPush gradient)
    {
        double sum = 0;
        foreach ((long start, int length) in layout.Places(gradient.Present)) sum += SumSquares(gradient.Dense(start, length));
        foreach (SparseGradient sparse in gradient.Sparse) sum += SumSquares(sparse.Rows);
        return sum;
    }

    public static double SumSquares(ReadOnlySpan<float> values)
    {
        double sum = 0;
        while (!values.IsEmpty)
        {
            int length = Math.Min(NormPiece, values.Length);
            sum += TensorPrimitives.SumOfSquares(values[..length]);
            values = values[length..];
        }

        return sum;
    }

    private void Change(StagedPush gradient, float operand, Action<Span<float>, float> change)
    {
        foreach ((long start, int length) in layout.Places(gradient.Present)) change(gradient.Dense(start, length), operand);
        foreach (SparseGradient sparse in gradient.Sparse) change(sparse.Rows, operand);
    }

    // Every push needs these two, and TensorPrimitives would run unoptimized for a job's first thousand.
    private readonly struct Addition : IUpdateFormula<float>
    {
        public static int StateVectors => 0;

        [MethodImpl(MethodImplOptions.AggressiveInlining)]
        public void Update(
            ref Vector<float> parameter, Vector<float> gradient, ref Vector<float> first, ref Vector<float> second,
            ref Vector<float> third) => parameter += gradient;
    }

    private readonly struct Quotient(float divisor) : IUpdateFormula<float>
    {
        private readonly Vector<float> divisors = new(divisor);

        public static int StateVectors => 0;

        [MethodImpl(MethodImplOptions.AggressiveInlining)]
        public void Update(
            ref Vector<float> parameter, Vector<float> gradient, ref Vector<float> first, ref Vector<float> second,
            ref Vector<float> third) => parameter = gradient / divisors;
    }
}
