namespace Skein.Export.Gradients;

/// <summary>The operations on a <see cref="Value"/> that gradient rules share.</summary>
internal static class GradientValues
{
    /// <summary>Returns 1 where a comparison with <paramref name="other"/> holds, and 0 elsewhere.</summary>
    public static Value Mask(this Value value, string comparison, Value other) => value.Op(comparison, other).Cast(DataType.Float);

    /// <summary>Gives a value the shape of one from the forward pass, as a constant if at most one size is dynamic.</summary>
    public static Value ReshapeLike(this Value value, Value other) =>
        other.Shape.Count(static size => size < 0) <= 1 ? value.Reshape(other.Shape) : value.Reshape(other.Sizes());

    /// <summary>Exchanges two axes of a value that has the given rank.</summary>
    public static Value Swap(this Value value, long first, long second, int rank) =>
        value.Transpose([.. GraphBuilder.Axes(0, rank).Select(axis => axis == first ? second : axis == second ? first : axis)]);

    /// <summary>Sums over axes, which are kept with size 1. No axes means none.</summary>
    public static Value Sum(this Value value, params long[] axes) => axes.Length == 0 ? value : value.Reduce("ReduceSum", axes, keep: true);

    /// <summary>Averages over axes, which are kept with size 1.</summary>
    public static Value Mean(this Value value, long[] axes) => value.Reduce("ReduceMean", axes, keep: true);

    public static Value Zeros(this Value value) => value.Sizes().Op("ConstantOfShape") with { Type = DataType.Float };
}
