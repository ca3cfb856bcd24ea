namespace Skein.Training.Optimizers;

/// <summary>The shape of a weight as a matrix. A convolution has one row for each filter.</summary>
internal readonly record struct MatrixShape(long Rows, long Columns)
{
    public long Shorter => Math.Min(Rows, Columns);

    public long Longer => Math.Max(Rows, Columns);

    public long Length => Rows * Columns;

    /// <summary>The number of multiplications in a Newton-Schulz iteration.</summary>
    public long Cost => Shorter * Shorter * ((2 * Longer) + Shorter);

    /// <exception cref="InvalidOperationException">The shape has fewer than two dimensions.</exception>
    public static MatrixShape Of(long[] shape)
    {
        if (shape.Length >= 2) return new(shape[0], shape.Skip(1).Aggregate(static (product, size) => product * size));
        throw new InvalidOperationException(
            $"Muon cannot orthogonalize a parameter of shape [{string.Join(", ", shape)}]: pass vectors among the other parameters, "
            + "and under ZeRO call strategy.Step(optimizer) instead of optimizer.step()");
    }
}
