namespace Skein.Export.Lowering;

/// <summary>
/// <c>interpolate</c>. ONNX's Resize rounds output sizes and coordinates differently from PyTorch, so it serves only for powers of two,
/// where both are exact. Otherwise the graph computes the positions with PyTorch's arithmetic, and gathers along one axis at a time.
/// </summary>
internal static class ResamplingRules
{
    // Up to this sum of output height and width, LibTorch's nearest kernel ignores a scale factor that keeps or doubles the size.
    private const int SmallImage = 128;

    private enum Mode { Nearest, NearestExact, Linear, Cubic }

    public static void AddTo(OperatorTable table)
    {
        table.Add("upsample_nearest1d upsample_nearest2d upsample_nearest3d", c => Resize(c, Mode.Nearest));
        table.Add("_upsample_nearest_exact1d _upsample_nearest_exact2d _upsample_nearest_exact3d", c => Resize(c, Mode.NearestExact));
        table.Add("upsample_linear1d upsample_bilinear2d upsample_trilinear3d", c => Resize(c, Mode.Linear));
        table.Add("upsample_bicubic2d", c => Resize(c, Mode.Cubic));
    }

    // (input, size, [align_corners,] scales), where the scales are one list or one argument for each axis.
    private static Value Resize(Call call, Mode mode)
    {
        (Value x, int axes, bool alignsCorners) = (call.X, call.X.Rank - 2, call.Flag(2));
        object?[] given = [.. call.Arguments[(mode < Mode.Linear ? 2 : 3)..].SelectMany(static one => one as object?[] ?? [one])];
        if (given.Any(static one => one is DynamicNumber)) throw call.NeedsConstant();
        double[]? factors = given.Length == axes && given.All(static one => one is double) ? [.. given.Cast<double>()] : null;
        double[] ratios = factors ?? [.. x.Shape.Zip(call.Shape, static (from, to) => from > 0 ? (double)to / from : 0).Skip(2)];

        // interpolate passes the size as well, but only the factor says how that size follows a dynamic one.
        bool followsFactors = factors is not null
            && x.Shape[2..].Zip(factors, call.Shape[2..]).All(static one => one.First < 0 || (long)(one.First * one.Second) == one.Third);
        if (!alignsCorners && x.Type == DataType.Float && ratios.All(static ratio => ratio >= 1 && double.IsPow2(ratio))
            && (factors is null || followsFactors))
        {
            return call.Graph.Op(
                "Resize", [x, null, call.Graph.Floats([1, 1, .. ratios.Select(static ratio => (float)ratio)])],
                ("mode", mode switch { Mode.Linear => "linear", Mode.Cubic => "cubic", _ => "nearest" }),
                ("coordinate_transformation_mode", mode < Mode.Linear ? "asymmetric" : "half_pixel"), ("nearest_mode", "floor"));
        }

        if (mode >= Mode.Linear && !x.Type.IsFloat()) throw call.Unsupported("only floating-point values can be interpolated");
        DataType real = x.Type == DataType.Double && mode >= Mode.Linear ? DataType.Double : DataType.Float;
        Value[] lengths =
        [
            .. Enumerable.Range(0, axes).Select(axis => followsFactors
                ? (call.X.Size(axis + 2).Cast(DataType.Double) * factors![axis]).Cast(DataType.Int64)
                : call.Vector(call.List(1)[axis]).Squeeze(0)),
        ];
        for (int axis = axes - 1; axis >= 0; axis--)
        {
            (Value from, Value to) = (call.X.Size(axis + 2), lengths[axis]);
            Value scale = alignsCorners ? (from - 1).Cast(real) / (to - 1).Cast(real).Op("Max", call.Graph.Scalar(1, real))
                : from.Cast(real) / to.Cast(real);
            if (factors is not null && !alignsCorners)
            {
                Value keeps = to.Op("Equal", from), inverse = scale.Like(1 / factors[axis]);
                scale = mode == Mode.Linear ? keeps.Where(scale, inverse)
                    : mode == Mode.Nearest && axes == 2
                        ? ((keeps | to.Op("Equal", from * 2)) & (lengths[0] + lengths[1] <= SmallImage)).Where(scale, inverse)
                    : inverse;
            }

            // Rounded once, like LibTorch's fused multiply-add.
            double center = alignsCorners || mode == Mode.Nearest ? 0 : 0.5;
            Value steps = to.Range().Cast(DataType.Double) + center;
            Value positions = (steps * scale.Cast(DataType.Double)) - (mode < Mode.Linear ? 0 : center);
            x = Sample(x, axis + 2, axes - 1 - axis, from, positions.Cast(real), mode);
        }

        return x;
    }

    private static Value Sample(Value x, int axis, int laterAxes, Value length, Value positions, Mode mode)
    {
        (Value zero, Value last) = (positions.Like(0), (length - 1).Cast(positions.Type));
        if (mode == Mode.Linear) positions = positions.Op("Max", zero);
        Value left = positions.Op("Floor").Op("Min", last);
        if (mode < Mode.Linear) return Tap(left);
        Value t = (positions - left).Op("Clip", zero, last.Like(1)).Unsqueeze(GraphBuilder.Axes(1, 1 + laterAxes));
        if (mode == Mode.Cubic)
        {
            return (Tap(left - 1) * Outer(t + 1)) + (Tap(left) * Inner(t)) + (Tap(left + 1) * Inner(1 - t))
                + (Tap(left + 2) * Outer(2 - t));
        }

        // Along an axis that keeps its size, an infinite value must not reach its neighbor.
        return (Tap(left) * (1 - t)) + (Tap(positions.Size(0).Op("Equal", length).Where(left, left + 1)) * t);

        Value Tap(Value at) => x.Gather(at.Op("Clip", zero, last).Cast(DataType.Int64), axis);

        // Keys' cubic convolution kernel with a = -0.75, at distances up to 1 and from 1 to 2.
        static Value Inner(Value distance) => (((distance * 1.25) - 2.25) * distance * distance) + 1;

        static Value Outer(Value distance) => (((((distance * -0.75) + 3.75) * distance) - 6) * distance) + 3;
    }
}
